"""Describe the pieces of a page as catalogue rows, and build their interleaved documents."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.document import Document, Segment, TextSegment, format_id, sample_id
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.behaviour import ANY_SIZE, Documents
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.originals import ShardRows
from nextscale.jobs.curate.stages import SUFFIX
from nextscale.jobs.curate.web.cut import cut_page
from nextscale.jobs.curate.web.score import FAMILY, PICTURE, Row, format_opening, hash_content
from nextscale.jobs.curate.web.settings import PageLimits
from nextscale.jobs.ingest.sources import Record, list_images
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.places import place_of
from nextscale.jobs.ingest.sources.read import has_changed_files, load_records, read_pages
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard

PIECE = pa.struct(
    [
        ("content_hash", pa.string()),
        ("opening", pa.string()),
        ("text_start", pa.int64()),
        ("text_bytes", pa.int64()),
        ("pictures", pa.list_(PICTURE)),
    ]
)
"""The columns in which a piece's row differs from its page's row."""


def plan_pieces(text: bytes, images: Sequence[Row], limits: PageLimits) -> Iterator[Row]:
    """Cut a page with its kept images, and yield each piece's values for `PIECE`."""
    figures = [image.get("figure") for image in images]
    for piece in cut_page(text, [image["offset"] for image in images], limits, figures):
        own = text[piece.start : piece.end]
        pictures = [images[n] | {"offset": images[n]["offset"] - piece.start} for n in piece.images]
        yield {
            "content_hash": format_id(hash_content(own, pictures)),
            "opening": format_opening(own),
            "text_start": piece.start,
            "text_bytes": len(own),
            "pictures": pictures,
        }


def list_piece_rows(page: Row) -> list[Row]:
    """Return the catalogue rows of a page's pieces, which are named like `guide.md#piece=2`."""
    pieces, parent, rows = page["pieces"], format_id(page["sample_id"]), []
    shared = page | {"page": page["source"], "parents": [parent], "pieces": None}
    shared["bytes"] = page["bytes"] // max(1, sum(bool(piece["pictures"]) for piece in pieces))
    for number, piece in enumerate(pieces, 1):
        sizes = ((one["width"], one["height"]) for one in piece["pictures"])
        width, height = min(sizes, key=min, default=(None, None))
        id_ = sample_id(FAMILY, [f"{parent} {number} {piece['content_hash']}".encode()])
        own = {
            "sample_id": id_,
            "source": f"{page['source']}#piece={number}",
            "width": width,
            "height": height,
        }
        rows.append(shared | piece | own)
    return rows


def build_documents(batch: ShardRows, source: Source) -> Documents:
    """Read a unit's pages again, and yield the document of each row whose content has not changed.

    The row of a whole page gives a document with all of the page's decodable images. If the reader finds
    other content in unchanged files, the document gets the text and the images that were measured.

    Raises:
        UserError: the reader finds other content in a page, and the measured content is not available.
    """
    rows = defaultdict[str, list[Row]](list)
    for row in batch.rows:
        rows[row.get("page") or row["source"]].append(row)
    has_changed = cache(partial(has_changed_files, source, batch.shard))
    measured_texts = cache(partial(_read_measured_texts, batch.shard))
    for page in read_pages(source, batch.shard, ANY_SIZE, frozenset(rows)):
        files, shown = _index_images(page.images), {slot.name for slot in page.slots if not slot.problem}
        for row in () if page.reason == SOURCE_CHANGED else rows.get(page.source, ()):
            own = _cut_text(row, (page.text or "").encode())
            absent = {one["name"] for one in row["pictures"] if one["sha256"] not in files} - shown
            is_read_differently = bool(own is None or absent) and not has_changed()
            if is_read_differently:
                if own is None:
                    texts = (_cut_text(row, text) for text in measured_texts()[page.source])
                    own = next((text for text in texts if text is not None), None)
                files |= _index_images(_read_listed_images(source, batch.shard, absent))
            if own is not None and all(picture["sha256"] in files for picture in row["pictures"]):
                yield _interleave(row, own, files)
            elif is_read_differently:
                fix = "If you have just edited it, run again. Otherwise, add --rebuild web/scored+"
                raise UserError("this page no longer gives the content that was measured", page.source, fix)


def _read_measured_texts(shard: Shard) -> defaultdict[str, list[bytes]]:
    """Return the texts of a shard's pages in all outputs of `web/scored`, by the page's name."""
    texts = defaultdict[str, list[bytes]](list)
    for file in storage.list_files(storage.join(shard.home, "curated/web/scored")) if shard.home else ():
        if file.uri.endswith(f"/data/{shard.name}{SUFFIX}"):
            for row in read_table(file.uri, ["source", "page_text"]).to_pylist():
                texts[row["source"]].append(row["page_text"] or b"")
    return texts


def _read_listed_images(source: Source, shard: Shard, names: set[str]) -> Iterator[bytes]:
    """Yield the readable files of a shard that have one of the names. The caller compares their checksums."""
    files = (replace(file, uri=place_of(source, file.uri)) for file in shard.files if file.uri in names)
    records = load_records(source, shard, (Draft(Record(file.uri), (file,)) for file in files), ANY_SIZE)
    return (image for record in records if not record.reason for image in list_images(record))


def _cut_text(row: Row, text: bytes) -> bytes | None:
    """Return a row's part of its page's text, or None if that part has changed since it was measured."""
    own = text[row.get("text_start", 0) :][: row["text_bytes"]]
    expected = row.get("content_hash") or format_id(row["sample_id"])
    return own if format_id(hash_content(own, row["pictures"])) == expected else None


def _index_images(images: Iterable[bytes]) -> dict[str, bytes]:
    return {hashlib.sha256(one).hexdigest(): one for one in images}


def _interleave(row: Row, text: bytes, files: dict[str, bytes]) -> tuple[Document, Media]:
    """Build a document with the loss on every text and every image."""
    segments, start = list[Segment](), 0
    media: dict[str, bytes] = {}
    for number, picture in enumerate(row["pictures"]):
        image = picture_segment(row["sample_id"], number, picture, loss=True)
        segments += [*_as_segments(text[start : picture["offset"]]), image]
        media[image.member], start = files[picture["sha256"]], picture["offset"]
    segments += _as_segments(text[start:])
    metadata = {name: row[name] for name in ("source", "subset", "parents") if row.get(name)}
    metadata |= split_metadata(row.get(SPLIT))
    return Document(
        sample_id=row["sample_id"], family=FAMILY, segments=tuple(segments), metadata=metadata
    ), media


def _as_segments(text: bytes) -> list[TextSegment]:
    """Return the segment for the text between two images, or none if that is only a separator."""
    inner = text.decode().removeprefix(" | ").strip()
    return [TextSegment(text=inner)] if inner else []
