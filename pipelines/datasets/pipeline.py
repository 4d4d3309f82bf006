"""Stream curated documents from a folder or a bucket as a `webdataset` pipeline."""

from __future__ import annotations

import json
import random
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import webdataset
from webdataset.tariterators import group_by_keys

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.outputs.splits import NEAR_VALIDATION, SPLIT, VALIDATION
from nextscale.jobs.common.formats.tar_reader import CuratedTar

Sample = dict[str, Any]


def pipeline_of(
    folders: Sequence[str],
    forgotten: Collection[str],
    seed: int | None,
    held_out: bool = False,
    copies: Collection[str] = (),
) -> webdataset.FluidWrapper:
    """Build a `webdataset` pipeline over the tars in finished output folders, without forgotten samples.

    Each rank and each data loader worker reads different tars. `seed`, if given, shuffles the tars.
    `held_out` selects the validation split. `copies` are the names of the records to leave out of the
    training split.
    """
    uris = [storage.join(folder, path) for folder in folders for path in read_manifest(folder).paths(".tar")]
    # `detshuffle` is not used, because its epoch counter restarts in each data loader worker.
    if seed is not None:
        random.Random(seed).shuffle(uris)
    shards = webdataset.FluidWrapper([{"url": uri} for uri in uris])
    read = partial(_samples, frozenset(forgotten), held_out, frozenset(copies))
    return shards.compose(webdataset.split_by_node, webdataset.split_by_worker, read)


def _samples(
    forgotten: frozenset[str], held_out: bool, copies: frozenset[str], shards: Iterable[Sample]
) -> Iterator[Sample]:
    for shard in shards:
        # Unlike webdataset's opener, ours has the home's credentials and never passes a name to a shell.
        files = CuratedTar(*shard["url"].rsplit("/", 1)).iter_files()
        samples = group_by_keys(
            {"fname": name, "data": data, "__url__": shard["url"]} for name, data in files
        )
        for sample in (one for one in samples if one["__key__"] not in forgotten):
            metadata = json.loads(sample["json"]).get("metadata", {})
            split = metadata.get(SPLIT)
            is_training = split not in (VALIDATION, NEAR_VALIDATION) and metadata.get("source") not in copies
            if split == VALIDATION if held_out else is_training:
                yield sample
