"""Apply `packing.min_held_out`: hold out enough documents of a small family, or leave the family out.

Documents are held out by a hash of their *origins*, the source records that they contain. A family with few
origins, such as the clips of five videos, may get no held-out document that way. Further origins are then
held out, in the order of the same hash. They apply to all families, because families can share images.

The choice depends on the other documents, so a stage's earlier packs bind it: their further origins stay held
out, and no document that they gave to training becomes held out.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.infra.outputs.splits import SPLIT, VALIDATION
from nextscale.jobs.common.formats.schemas import read_token_columns
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.pack.inputs import Choice, TokenFile, _held_out_reasons, held_out_keys, read_splits
from nextscale.jobs.pack.records import HELD_OUT
from nextscale.jobs.pack.settings import LEFT_OUT, Packing

_MAX_DOCUMENTS = 100_000
"""The number of documents above which a family is assumed to have enough, so its origins are not read."""

_ORIGINS = "held_out_origins"


@dataclass(frozen=True)
class ScarceFamilies:
    """The further origins that a stage holds out, and the families that it does not train on."""

    origins: tuple[int, ...] = ()
    left_out: Mapping[str, str] = field(default_factory=dict)
    """The reason why each family is left out of the mixture, by family."""

    def to_metadata(self) -> dict[str, Any]:
        """Return the entries for the manifest of the packs."""
        return {_ORIGINS: list(map(format_id, self.origins)), LEFT_OUT: dict(self.left_out)}

    @classmethod
    def from_metadata(cls, metadata: Mapping[str, Any]) -> Self:
        """Read the entries of `to_metadata`. Packs without `min_held_out` have none."""
        return cls(tuple(map(parse_id, metadata.get(_ORIGINS, ()))), metadata.get(LEFT_OUT, {}))


def read_held_out_origins(inputs: Mapping[str, Sequence[str]]) -> tuple[int, ...]:
    """Return the further origins that all packs among a job's inputs hold out."""
    folders = [folder for key, some in inputs.items() if key.startswith("packs/") for folder in some]
    found = [set(ScarceFamilies.from_metadata(read_manifest(one).metadata).origins) for one in folders]
    return tuple(sorted(set.intersection(*found))) if found else ()


def find_scarce_families(
    files: Sequence[TokenFile],
    documents: Mapping[str, int],
    choice: Choice,
    packing: Packing,
    earlier: ScarceFamilies | None,
    history: Sequence[str] = (),
) -> ScarceFamilies:
    """Choose the further origins to hold out, and the families of the mixture to leave out.

    Args:
        files: the stage's token files.
        documents: the number of documents of each family in those files.
        earlier: the result for the previous stage, if there is one. Its origins are kept and none is added,
            because that stage has trained on all other documents.
        history: the folders of the packs that this stage has made from earlier data.
    """
    families = dict.fromkeys(str(choice.mixture[name].family) for name in choice.mixture.weights)
    left_out = {one: "curation kept none of its records" for one in families if not documents.get(one)}
    small = {
        family: _read_origins(files, family, choice.sizes[0], packing.max_tokens)
        for family in families
        if 0 < documents.get(family, 0) <= _MAX_DOCUMENTS
    }
    trained = set() if earlier else _find_trained_origins(history, [own for own, _ in small.values()])
    before = (ScarceFamilies.from_metadata(read_manifest(one).metadata).origins for one in history)
    origins = list(earlier.origins) if earlier else sorted(set[int]().union(*before) - trained)
    for table, splits in () if earlier else small.values():
        origins += _choose_origins(
            table["origins"].combine_chunks(), splits, choice, packing.min_held_out, origins, trained
        )
    for family, (table, splits) in small.items():
        origins_of_family = table["origins"].combine_chunks()
        is_settled = earlier or not trained.isdisjoint(origins_of_family.flatten().to_pylist())
        reasons = _held_out_reasons(origins_of_family, choice.held_out, choice.seed, origins, splits)
        count = f"{documents[family]:,} document{'s' * (documents[family] != 1)}"
        if not len(reasons):
            left_out[family] = f"no document fits in {packing.max_tokens:,} tokens (packing.max_tokens)"
        elif earlier and family in earlier.left_out:
            left_out[family] = earlier.left_out[family]
        elif reasons.all() or not (is_settled or (reasons == HELD_OUT).any()):
            left_out[family] = (
                f"its {count} cannot be split into training and held-out data, since documents that share "
                "an image or a video stay together"
            )
    return ScarceFamilies(tuple(origins), left_out)


def _find_trained_origins(history: Sequence[str], families: Sequence[pa.Table]) -> set[int]:
    """Return the origins of the families' documents that earlier packs had on the training side."""
    if not (history and families):
        return set()
    documents = pa.concat_tables(families)
    # The origin of a text-to-image document is its id, also if that family is too large to be listed here.
    wanted = pa.chunked_array(
        [*documents["sample_id"].chunks, *pc.list_flatten(documents["origins"]).chunks], pa.uint64()
    )
    found: set[int] = set()
    for folder in history:
        for path in (
            one for one in read_manifest(folder).paths(".parquet") if one.startswith("data/catalogue")
        ):
            rows = read_table(storage.join(folder, path), ["sample_id", "reason"])
            ids = rows["sample_id"].filter(pc.is_in(rows["reason"], pa.array([None, "over_mixture"])))
            found.update(ids.filter(pc.is_in(ids, wanted)).to_pylist())
    trained = documents.filter(pc.is_in(documents["sample_id"], pa.array(found, pa.uint64())))
    return found | set(pc.list_flatten(trained["origins"]).to_pylist())


def _read_origins(
    files: Sequence[TokenFile], family: str, size: str, max_tokens: int
) -> tuple[pa.Table, pa.Array]:
    """Return the id and origins, and the split, of each of a family's documents that fits into a pack."""
    ids, found, splits = [], [], []
    for file in (one for one in files if one.family == family):
        with storage.open_input(file.uri) as stream, damage_named("the token file", file.uri):
            parquet = pq.ParquetFile(stream)
            table = read_token_columns(parquet, ["sample_id", "origins", size], file.uri)
            own = read_splits(parquet)
        table = table.append_column(SPLIT, pa.nulls(len(table), pa.string()) if own is None else own)
        table = table.filter(pc.less_equal(table[size], max_tokens))
        ids += table["sample_id"].to_pylist()
        found += table["origins"].to_pylist()
        splits += table[SPLIT].to_pylist()
    columns = {"sample_id": pa.array(ids, pa.uint64()), "origins": pa.array(found, pa.list_(pa.uint64()))}
    return pa.table(columns), pa.array(splits, pa.string())


def _choose_origins(
    origins: pa.ListArray,
    splits: pa.Array,
    choice: Choice,
    wanted: int,
    chosen: Sequence[int],
    trained: set[int],
) -> list[int]:
    """Return further origins to hold out, until `wanted` of a family's documents are held out.

    An origin is skipped if less than half of the documents would be left for training. A family with
    documents from a validation split gets no further origins, because that split is its held-out set. The
    origins in `trained` are never chosen.
    """
    if VALIDATION in splits.to_pylist():
        return []
    reasons = _held_out_reasons(origins, choice.held_out, choice.seed, chosen, splits)
    held_out, untrained = (set(np.flatnonzero(mask).tolist()) for mask in (reasons == HELD_OUT, reasons > 0))
    containing, teaching = defaultdict[int, set[int]](set), defaultdict[int, set[int]](set)
    for number, own in enumerate(origins.to_pylist()):
        teaching[own[-1]].add(number)
        for origin in own:
            containing[origin].add(number)
    targets, added = np.array(list(teaching.keys() - trained), np.uint64), []
    for origin in targets[np.argsort(held_out_keys(targets, choice.seed))].tolist():
        if len(held_out) >= wanted:
            break
        if not teaching[origin] <= held_out and 2 * len(untrained | containing[origin]) <= len(origins):
            added.append(origin)
            held_out |= teaching[origin]
            untrained |= containing[origin]
    return added
