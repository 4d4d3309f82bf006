"""Stream curated documents from a folder or a bucket as a `webdataset` pipeline."""

from __future__ import annotations

import random
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import webdataset
from webdataset.tariterators import group_by_keys

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.tar_reader import CuratedTar

Sample = dict[str, Any]


def pipeline_of(
    folders: Sequence[str], forgotten: Collection[str], seed: int | None
) -> webdataset.FluidWrapper:
    """Build a `webdataset` pipeline over the tars in finished output folders, without forgotten samples.

    Each rank and each data loader worker reads different tars. `seed`, if given, shuffles the tars.
    """
    uris = [storage.join(folder, path) for folder in folders for path in read_manifest(folder).paths(".tar")]
    # `detshuffle` is not used, because its epoch counter restarts in each data loader worker.
    if seed is not None:
        random.Random(seed).shuffle(uris)
    shards = webdataset.FluidWrapper([{"url": uri} for uri in uris])
    read = partial(_samples, frozenset(forgotten))
    return shards.compose(webdataset.split_by_node, webdataset.split_by_worker, read)


def _samples(forgotten: frozenset[str], shards: Iterable[Sample]) -> Iterator[Sample]:
    for shard in shards:
        # Unlike webdataset's opener, ours has the home's credentials and never passes a name to a shell.
        files = CuratedTar(*shard["url"].rsplit("/", 1)).iter_files()
        samples = group_by_keys(
            {"fname": name, "data": data, "__url__": shard["url"]} for name, data in files
        )
        yield from (sample for sample in samples if sample["__key__"] not in forgotten)
