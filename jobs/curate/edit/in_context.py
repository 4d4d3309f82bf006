"""The stage in_context/composed: build few-shot documents from edits of the same task (paper 6.5).

A document has example pairs followed by a query:

    before, after, before, after, query, "Infer the transformation ...", result

Only the result has a loss. Every edit is the query of at most one document, and has a row in the catalogue.
Examples come from all of edit/mixed, whose tars are indexed first so that a unit reads only what it needs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from itertools import islice
from typing import Any, Final

import pyarrow as pa
from PIL import Image

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import BASE_FIELDS, CATALOGUE, Counts, count_rows
from nextscale.infra.outputs.document import (
    Document,
    ImageSegment,
    Segment,
    TextSegment,
    format_id,
    sample_id,
)
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import fold
from nextscale.jobs.common.charts.sheets import SampleRow, sample_grid
from nextscale.jobs.common.formats.curated_tars import Media, iter_unit
from nextscale.jobs.common.formats.known_images import KnownImages
from nextscale.jobs.common.formats.tar_index import measure_member
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.formats.tar_writer import get_known_images, publish_documents
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import read_parts
from nextscale.jobs.curate.documents import caption_of
from nextscale.jobs.curate.edit.settings import InContext
from nextscale.jobs.curate.originals import UNIT_BYTES, cut, tar_units
from nextscale.jobs.curate.quotas import fraction, lot
from nextscale.jobs.curate.sharing import commit_documents, open_output
from nextscale.jobs.curate.show import show

FAMILY: Final = "in_context"

_INDEX = pa.schema(
    [
        ("sample_id", pa.uint64()),
        *((name, pa.string()) for name in ("source", "task", "instruction", "tar")),
        ("origins", pa.list_(pa.uint64())),
        # the byte range spans all of the edit's tar members
        *((name, pa.int64()) for name in ("inputs", "offset", "bytes")),
    ]
)
_CATALOGUE = pa.schema(
    [
        *BASE_FIELDS,
        *((name, pa.string()) for name in ("task", "instruction", "unit")),
        ("parents", pa.list_(pa.string())),
        ("origin", pa.uint64()),
    ]
)

_MAX_EXAMPLES_TRIED = 64
"""The maximum number of edits that are tried as examples for a query."""
_SHEET_DOCUMENTS = 8
_OPEN_TARS = 64

Row = dict[str, Any]
Pair = tuple[Document, Media]


def run(spec: JobSpec[InContext], report: Reporter) -> Manifest:
    """Choose query edits, find example edits for each, and publish the few-shot documents."""
    output, folder = open_output(spec, report), only_input(spec, "edit/mixed")
    tars = [Unit(f"index-{one.name}", one.payload, one.size) for one in tar_units(folder)]
    index = partial(_index_unit, folder=folder, output=output)
    indexes = [one.files[0] for one in run_units(output, tars, index, report, spec.resources, noun="edits")]
    planned = list(_plan(read_parts(spec.output, indexes, _INDEX).to_pylist(), spec.settings, spec.seed))
    # Sorting by id is a shuffle, so each tar is a sample of all tasks.
    kept = sorted((one for one in planned if one[1]), key=lambda one: one[0]["sample_id"])
    units = []
    for number, part in enumerate(cut(kept, lambda one: sum(edit["bytes"] for edit in one[1]), UNIT_BYTES)):
        units.append(Unit(f"{number:06d}", part, len(part)))
        for row, _ in part:
            row["unit"] = units[-1].name
    write = partial(_write_unit, folder=folder, output=output, settings=spec.settings)
    written = [
        one.files[0] for one in run_units(output, units, write, report, spec.resources, noun="documents")
    ]
    catalogue = pa.Table.from_pylist([row for row, _ in planned], _CATALOGUE).sort_by("source")
    if written:
        show(output, report, "documents", _sheet(iter_unit(spec.output, written[0].path)))
    files = [output.publish_table(CATALOGUE, catalogue), *written, *indexes]
    return commit_documents(spec, files, count_rows(catalogue), {"units": len(units)})


def _index_unit(unit: Unit[str], folder: str, output: Output) -> Receipt:
    """Publish an index with the metadata and byte range of each edit in a tar, without reading images."""
    rows, start, end, tar = [], 0, 0, CuratedTar(folder, unit.payload)
    for member in tar.members:
        end += measure_member(member.size)
        if member.is_document:  # The JSON is the last member of each edit.
            edit = Document.model_validate_json(tar.read(member))
            rows.append(
                {name: edit.metadata[name] for name in ("source", "task")}
                | {"sample_id": edit.sample_id, "instruction": caption_of(edit), "origins": edit.origins}
                | {
                    "inputs": len(edit.segments) - 2,
                    "tar": unit.payload,
                    "offset": start,
                    "bytes": end - start,
                }
            )
            start = end
    entry = output.publish_table(f"data/{unit.name}.parquet", pa.Table.from_pylist(rows, _INDEX))
    return Receipt(unit=unit.name, files=(entry,), counts=Counts(total=len(rows), kept=len(rows)))


def _plan(edits: Sequence[Row], settings: InContext, seed: int) -> Iterator[tuple[Row, list[Row]]]:
    """Choose the query edits of few-shot documents, and find example edits for each query.

    Yields a catalogue row for every edit, paired with the edits of its document: the examples, then the
    query. That list is empty if the edit is rejected as a query.
    """
    groups: dict[tuple[str, str], list[Row]] = defaultdict(list)
    by_task = settings.match == "task"
    for edit in sorted(edits, key=lambda edit: lot(seed, FAMILY, edit["sample_id"])):
        if edit["inputs"] > 1:
            yield _make_rejected_row(edit, "several_inputs", f"{edit['inputs']} images are edited"), []
        elif by_task and edit["task"] == "other":
            yield _make_rejected_row(edit, "few_examples", "its task is unknown"), []
        else:
            groups[edit["task"], "" if by_task else fold(edit["instruction"]).rstrip(" .!")].append(edit)
    for group in groups.values():
        for number, query in enumerate(group):
            if fraction(seed, FAMILY, "query", query["sample_id"]) >= settings.share:
                yield _make_rejected_row(query, "not_chosen"), []
                continue
            following = (group[(number + step) % len(group)] for step in range(1, _MAX_EXAMPLES_TRIED + 1))
            examples = list(islice(_skip_related(following, query), settings.examples))
            if len(examples) < settings.examples:
                detail = f"{len(examples)} edits of other images have its {settings.match}"
                yield _make_rejected_row(query, "few_examples", detail), []
            else:
                yield _row([*examples, query], settings), [*examples, query]


def _skip_related(edits: Iterator[Row], query: Row) -> Iterator[Row]:
    """Yield only the edits that share no source image with `query` or with an edit yielded earlier.

    A few-shot example that shared an image would leak the result.
    """
    seen = set(query["origins"])
    for edit in edits:
        if seen.isdisjoint(edit["origins"]):
            seen.update(edit["origins"])
            yield edit


def _row(edits: Sequence[Row], settings: InContext) -> Row:
    query, parents = edits[-1], [format_id(edit["sample_id"]) for edit in edits]
    content = [settings.match, settings.prompt, *parents]
    return {
        "sample_id": sample_id(FAMILY, [part.encode() for part in content]),
        "source": f"{query['source']}#in-context",
        "status": "kept",
        "task": query["task"],
        "instruction": query["instruction"],
        "parents": parents,
        "origin": query["origins"][-1],
    }


def _make_rejected_row(edit: Row, reason: str, detail: str | None = None) -> Row:
    return _row([edit], InContext()) | {"status": "rejected", "reason": reason, "detail": detail}


def _write_unit(
    unit: Unit[list[tuple[Row, list[Row]]]], folder: str, output: Output, settings: InContext
) -> Receipt:
    open_tar, images = lru_cache(_OPEN_TARS)(partial(CuratedTar, folder)), get_known_images(output)

    def read(edit: Row) -> Pair:
        return open_tar(edit["tar"]).read_document(edit["sample_id"], (edit["offset"], edit["bytes"]))

    documents = (_compose(row, list(map(read, edits)), settings, images) for row, edits in unit.payload)
    entry = publish_documents(output, f"data/{unit.name}.tar", documents)
    return Receipt(unit=unit.name, files=(entry,), counts=Counts(total=unit.size, kept=unit.size))


def _compose(row: Row, edits: Sequence[Pair], settings: InContext, known: KnownImages) -> Pair:
    """Build a few-shot document from example edits and a query, which is the last edit."""
    query = edits[-1][0]
    segments: list[Segment] = []
    media: dict[str, tuple[Media, str]] = {}
    for edit, images in edits:
        for one in edit.segments:
            if isinstance(one, ImageSegment):
                member = f"{format_id(row['sample_id'])}.{len(media)}.{one.member.rpartition('.')[2]}"
                media[member] = images, one.member
                segments.append(one.model_copy(update={"member": member, "loss": one.loss and edit is query}))
            elif settings.match == "task":
                segments.append(one)
            elif edit is query:
                segments.append(TextSegment(text=settings.prompt, loss=False))
    metadata = {name: row[name] for name in ("source", "task", "instruction")} | {
        "truth": query.metadata.get("truth"),
        # List the edits' own origins, so that a query is held out exactly if its edit is.
        "parents": [format_id(origin) for edit, _ in edits for origin in edit.origins],
        **split_metadata(*(edit.metadata.get(SPLIT) for edit, _ in edits)),
    }
    document = Document(
        sample_id=row["sample_id"], family=FAMILY, segments=tuple(segments), metadata=metadata
    )
    return document, known.find_media(document) or {new: files[old] for new, (files, old) in media.items()}


def parts_of(document: Document, media: Media) -> list[str | Image.Image]:
    """Return the texts and the decoded images of a curated document, in order."""
    return [
        one.text if isinstance(one, TextSegment) else decode(media[one.member], one.width * one.height)
        for one in document.segments
    ]


def _sheet(documents: Iterator[Pair]) -> bytes:
    rows = []
    for document, media in islice(documents, _SHEET_DOCUMENTS):
        images = [part for part in parts_of(document, media) if not isinstance(part, str)]
        for image in images:
            image.thumbnail((128, 128))
        rows.append(SampleRow(document.metadata["instruction"], images, [None] * len(images)))
    return sample_grid(rows, "Example pairs, then the query and its result")
