"""Count the documents in a stage's packs, by portion and by the source and licence of their records.

The ids of the packed documents are kept in temporary files, at 9 bytes each. Only one drop is in memory at a
time.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.config.section import Section
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import scratch_file
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import open_table, read_manifest
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN
from nextscale.jobs.curate.scores.licences import join_licences, read_stated_licence
from nextscale.jobs.pack.data_cards.licences import publishable_licence
from nextscale.jobs.pack.data_cards.settings import CardSettings

Row = dict[str, Any]


class Packed(Section):
    """The numbers of documents and tokens that were packed for one portion of a stage's mixture."""

    portion: str
    documents: int
    tokens: int
    """The portion's tokens in all packs, where a repeated document counts once per repetition."""


class Licensed(Section):
    """The number of packed documents of one family that come from one source and have one licence."""

    family: str
    source: str | None
    """The source, as `<family>` or `<family>/<part>`, or None if it is unknown, as for replayed samples."""
    licence: str
    documents: int


def count_contents(
    settings: CardSettings, packs: str, inputs: Mapping[str, Sequence[str]]
) -> tuple[list[Packed], list[Licensed]]:
    """Count a stage's packed documents by portion, and by source and licence.

    Each of the two lists adds up to the number of documents that packing kept.

    Args:
        packs: the folder of the finished packs.
        inputs: the finished output folders, by asset key. Documents from a missing asset get no source.
    """
    documents, tokens, families = Counter[str](), Counter[str](), Counter[str]()
    found = Counter[tuple[str, str | None, str]]()
    with scratch_file() as id_file, scratch_file() as seen_file:
        for table in _read_packed(packs):
            id_file.write(table["sample_id"].to_numpy().tobytes())
            sums = table.group_by(["family", "portion"]).aggregate([([], "count_all"), ("tokens", "sum")])
            for row in sums.to_pylist():
                documents[row["portion"]] += row["count_all"]
                families[row["family"]] += row["count_all"]
                tokens[row["portion"]] += row["tokens_sum"]
        id_file.flush()
        ids = np.memmap(id_file, np.uint64, "r+")
        ids.sort()
        # The zeros are written first. On a full disk, a write to a hole in a mapped file kills the process.
        seen_file.writelines(bytes(min(1 << 20, len(ids) - at)) for at in range(0, len(ids), 1 << 20))
        seen_file.flush()
        seen = np.memmap(seen_file, np.bool_, "r+")
        for key, licensor in settings.licensed_by.items():
            records = {read_manifest(folder).partition: folder for folder in inputs.get(licensor, ())}
            parts = {one.part for one in settings.sources if one.part and one.family == _family(licensor)}
            # If a family is corrected across drops, a drop's stages still list a restored record as
            # rejected, except for the licensor.
            corrected = inputs.get(f"{_family(key)}/corrected") if _family(key) == _family(licensor) else None
            restored = records.values() if corrected and not read_manifest(corrected[0]).partition else ()
            for folder in (*inputs.get(key, ()), *restored):
                drop = records.get(read_manifest(folder).partition)
                for name, licence in _trace_origins(_take_unseen(folder, ids, seen), drop) if drop else ():
                    part, told = name.partition("/")[0], publishable_licence(licence, settings.named_licences)
                    found[_family(key), _family(licensor) + f"/{part}" * (part in parts), told] += 1
    for (family, *_), number in found.items():
        families[family] -= number
    found.update({(family, None, UNKNOWN): number for family, number in families.items() if number})
    ordered = sorted(found.items(), key=lambda pair: (-pair[1], str(pair[0])))
    return (
        [Packed(portion=name, documents=documents[name], tokens=tokens[name]) for name in sorted(documents)],
        [Licensed(family=one[0], source=one[1], licence=one[2], documents=n) for one, n in ordered],
    )


def _family(key: str) -> str:
    return key.partition("/")[0]


def _read(uri: str, *wanted: str) -> pa.Table:
    """Read the kept rows of a catalogue, with `status` and the wanted columns that the file has."""
    with open_table(uri) as file:
        table = file.read([name for name in ("status", *wanted) if name in file.schema_arrow.names])
    return table.filter(pc.equal(table["status"], "kept"))


def _read_packed(folder: str) -> Iterator[pa.Table]:
    for path in read_manifest(folder).paths(".parquet"):
        if path.startswith(CATALOGUE.removesuffix(".parquet")):
            table = _read(storage.join(folder, path), "sample_id", "family", "portion", "tokens", "packs")
            columns = {name: table[name] for name in table.column_names}
            columns.setdefault("portion", table["family"])  # Without the column, each family is one portion.
            yield pa.table(
                columns | {"tokens": pc.multiply(table["tokens"], pc.list_value_length(table["packs"]))}
            )


def _take_unseen(folder: str, ids: npt.NDArray[np.uint64], seen: npt.NDArray[np.bool_]) -> list[Row]:
    """Return a folder's catalogue rows for the packed documents that have not been counted yet.

    `ids` are the sorted ids of all packed documents. `seen` is a mask over `ids`, in which the returned
    documents are marked in place.
    """
    table = _read(storage.join(folder, CATALOGUE), "sample_id", "source", "parents", "reference", "target")
    own = table["sample_id"].to_numpy()
    places = np.searchsorted(ids, own).clip(max=len(ids) - 1)
    is_new = (ids[places] == own) & ~seen[places]
    seen[places[is_new]] = True
    # The pieces of a long text have its id, and each counts as a document.
    pieces = np.searchsorted(ids, own, side="right") - places
    rows: list[Row] = table.take(np.repeat(np.arange(len(table)), pieces * is_new)).to_pylist()
    return rows


def _trace_origins(documents: Sequence[Row], folder: str) -> Iterator[tuple[str, str]]:
    """Yield, for each document, the name of its source record and the combined licence of all its records.

    A document made from several records gives the name of the last, which is its target. The records are
    looked up in the catalogue in `folder`.
    """
    if not documents:
        return
    records = _read(storage.join(folder, CATALOGUE), "sample_id", "source", COLUMN, "metadata").to_pylist()
    by_name = {row["source"]: row for row in records}
    by_id = {row["sample_id"]: row for row in reversed(records)}
    for document in documents:
        if "target" in document:
            used = [by_name.get(document[side], {}) for side in ("reference", "target")]
        elif document.get("parents"):
            used = [by_id.get(parse_id(parent), {}) for parent in document["parents"]]
        else:
            used = [by_name.get(document["source"], {})]
        yield used[-1].get("source", ""), join_licences(map(_licence, used))


def _licence(record: Row) -> str:
    metadata = json.loads(record.get("metadata") or "{}")
    return str(
        record.get(COLUMN) or (read_stated_licence(metadata) if isinstance(metadata, dict) else UNKNOWN)
    )
