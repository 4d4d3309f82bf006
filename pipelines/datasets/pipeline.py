"""Curated documents as a pipeline of `webdataset`, from a folder or a bucket."""

from __future__ import annotations

import random
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import webdataset
from webdataset.tariterators import group_by_keys, tar_file_expander

from nextscale.infra import storage
from nextscale.infra.manifest import read_manifest

Sample = dict[str, Any]


def pipeline_of(
    folders: Sequence[str], forgotten: Collection[str], seed: int | None
) -> webdataset.FluidWrapper:
    """The samples in the tars of finished folders. Each rank and each worker of a loader gets other tars."""
    uris = [storage.join(folder, path) for folder in folders for path in read_manifest(folder).paths(".tar")]
    if seed is not None:  # not `detshuffle`, whose epoch starts again in each worker of a loader
        random.Random(seed).shuffle(uris)
    shards = webdataset.FluidWrapper([{"url": uri} for uri in uris])
    read = partial(_samples, frozenset(forgotten))
    return shards.compose(webdataset.split_by_node, webdataset.split_by_worker, read)


def _samples(forgotten: frozenset[str], shards: Iterable[Sample]) -> Iterator[Sample]:
    for shard in shards:
        # Our own opener has the home's credentials, and never hands a name to a shell.
        with storage.open_input(shard["url"]) as stream:
            for sample in group_by_keys(tar_file_expander([shard | {"stream": stream}])):
                if sample["__key__"] not in forgotten:
                    yield sample
