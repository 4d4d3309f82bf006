"""Encode curated documents as rows of tokens.

A document's row is a pure function of the document, the tokenizers, the level, the seed and the kind of
device. It does not depend on other documents or their order.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pyarrow as pa

from nextscale.infra.outputs.document import Document, TextSegment, parse_id
from nextscale.infra.outputs.splits import SPLIT
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.schemas import (
    CONTENTS,
    DocumentTokens,
    SegmentTokens,
    choose_tokens_schema,
    from_row,
    to_row,
)
from nextscale.jobs.common.runtime.ahead import ahead
from nextscale.jobs.common.runtime.attempts import die
from nextscale.jobs.common.runtime.decoding import DecodingBudget, decoding_threads
from nextscale.jobs.common.runtime.unit_progress import advance_to
from nextscale.jobs.tokenize.extract.codes import Codes, PictureEncoder, bucketed
from nextscale.jobs.tokenize.extract.contents import list_contents
from nextscale.jobs.tokenize.extract.prepare import Picture, Prepared, Refusal, load, prepare
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.jobs.tokenize.extract.views import canvas
from nextscale.model.prompts.sequences import as_dialogue, to_parts, tokenize_segments
from nextscale.model.scales import ScaleSchedule
from nextscale.model.text import TextTokenizer
from nextscale.model.transformer.config import ContextMode
from nextscale.model.transformer.sequence.cost import allowed_pairs
from nextscale.model.transformer.sequence.layout import position_count

_REFUSED = b"nextscale.refused"


@dataclass
class Piece:
    """The extraction result for some of a unit's documents: token rows, and refusals for the others."""

    rows: list[dict[str, Any]] = field(default_factory=list)
    refused: list[Refusal] = field(default_factory=list)

    def refuse(self, refusal: Refusal) -> None:
        """Record why a document gets no tokens, unless a reason is already recorded for that document.

        The first failed image therefore gives the reason.
        """
        if all(one.sample_id != refusal.sample_id for one in self.refused):
            self.refused.append(refusal)

    def to_table(self) -> pa.Table:
        """Convert these token rows to an Arrow table, to store a work unit's partial progress.

        The records of the documents that got no tokens go into the table's metadata.
        """
        refused = json.dumps([refusal.to_json() for refusal in self.refused])
        table = pa.Table.from_pylist(self.rows, schema=choose_tokens_schema(self.rows))
        return table.replace_schema_metadata({_REFUSED: refused.encode()})

    @classmethod
    def from_table(cls, table: pa.Table) -> Piece:
        """Rebuild the token rows and the records of failed documents from a table made by `to_table`."""
        refused = json.loads(table.schema.metadata[_REFUSED])
        return cls(
            table.to_pylist(), [Refusal(**{**r, "sample_id": parse_id(r["sample_id"])}) for r in refused]
        )


def join(pieces: Sequence[Piece]) -> Piece:
    """Merge extraction results into one, with the rows and the refusals sorted by sample id."""
    rows = [row for piece in pieces for row in piece.rows]
    refused = [refusal for piece in pieces for refusal in piece.refused]
    return Piece(
        sorted(rows, key=lambda row: int(row["sample_id"])),
        sorted(refused, key=lambda refusal: refusal.sample_id),
    )


def with_selection_columns(row: dict[str, Any], document: Document) -> dict[str, Any]:
    """Return the row with the document's `source`, `topic`, `aesthetic` and any `split`."""
    names = ["source", "topic", "aesthetic", *([SPLIT] if SPLIT in row or SPLIT in document.metadata else [])]
    return row | {name: document.metadata.get(name) for name in names}


@dataclass(frozen=True)
class _DocumentImage(Picture):
    """An image with its document and its index in that document.

    All images of a document share the dictionary `codes`, which collects their codes as they are encoded.
    """

    owner: Prepared
    number: int
    codes: dict[int, Codes]


@dataclass(frozen=True)
class Encoder:
    """A converter from curated documents to token rows, with the tokenizers and settings that it needs."""

    text: TextTokenizer
    context_mode: ContextMode
    pictures: PictureEncoder | None = None
    """The image encoder, or None if the documents have no images."""
    schedules: tuple[ScaleSchedule, ...] = ()
    level: str | None = None
    seed: int = 0
    read_again: bool = False
    """Whether a predicted image is repeated as a conditioning image if its document continues after it."""
    views: Views | None = None
    reduces: bool = False
    """Whether a large JPEG is decoded at a reduced size."""

    def encode(self, documents: Iterable[tuple[Document, Media]], prefetch: int = 0) -> Piece:
        """Encode documents into rows of TOKENS_SCHEMA, with a refusal for each document that fails.

        Both the rows and the refusals are sorted by sample id.

        Args:
            documents: the documents with their media, which are consumed one at a time.
            prefetch: the number of images to decode ahead.
        """
        piece = Piece()
        threads = decoding_threads(self.pictures is not None and self.pictures.on_gpu)
        budget, canvases = DecodingBudget(), (canvas(one, self.views) for one in self.schedules)
        resized = max((one.width * one.height for one in canvases), default=0)

        def decode(pair: tuple[Document, Media]) -> Prepared | Refusal:
            with budget.reserve(load(*pair).bytes):
                return prepare(*pair, self.schedules, self.views, self.reduces)

        prepared = ahead(documents, decode, lambda pair: load(*pair, resized), prefetch, threads)
        places = self._iter_images(prepared, piece)
        if self.pictures is None:
            left = list(places)
            assert not left, "without schedules, a document with images is refused"
            return join([piece])
        for batch in bucketed(places, self.pictures.size):
            seeds = [self._seed(place) for place in batch]
            for place, (codes, attempts) in zip(batch, self.pictures.encode(batch, seeds), strict=True):
                if isinstance(codes, Exception):
                    piece.refuse(Refusal.of(place.owner.document.sample_id, codes, attempts))
                    continue
                place.codes[place.number] = codes
                if len(place.codes) == len(place.owner.pictures):
                    self._finish(place.owner, place.codes, piece)
            advance_to(len(piece.rows) + len(piece.refused))
        return join([piece])

    def _iter_images(self, prepared: Iterable[Prepared | Refusal], piece: Piece) -> Iterator[_DocumentImage]:
        """Yield each decoded image of the documents, so that the images can be encoded in batches.

        Documents that failed to decode, and documents without images, are added directly to the result
        `piece`.
        """
        for one in prepared:
            if isinstance(one, Refusal):
                piece.refused.append(one)
                continue
            codes: dict[int, Codes] = {}
            for number, picture in enumerate(one.pictures):
                yield _DocumentImage(**vars(picture), owner=one, number=number, codes=codes)
            if not one.pictures:
                self._finish(one, codes, piece)
                advance_to(len(piece.rows) + len(piece.refused))

    def _finish(self, prepared: Prepared, codes: Mapping[int, Codes], piece: Piece) -> None:
        try:
            piece.rows.append(self._row(prepared, codes))
        except MemoryError:
            die()
        except Exception as error:
            piece.refuse(Refusal.of(prepared.document.sample_id, error))

    def _row(self, prepared: Prepared, codes: Mapping[int, Codes]) -> dict[str, Any]:
        """Build a document's row of TOKENS_SCHEMA, given the `codes` of its images keyed by image index."""
        losses = (one.loss for one in prepared.document.segments if not isinstance(one, TextSegment))
        images = (
            SegmentTokens.of_views(
                loss, picture.schedule.name, *np.atleast_2d(codes[n].targets, codes[n].inputs)
            )
            for n, (loss, picture) in enumerate(zip(losses, prepared.pictures, strict=True))
        )
        return self._build_row(prepared.document, images, [one.signature for one in prepared.pictures])

    def replace_texts(self, row: dict[str, Any], document: Document) -> dict[str, Any]:
        """Build a document's row from the earlier row of a document that differs only in its texts."""
        stored = (one for one in from_row(row).segments if one.kind == "image")
        images = []
        for segment in (one for one in document.segments if not isinstance(one, TextSegment)):
            images.append(next(stored))
            if self.read_again and segment.loss and segment is not document.segments[-1]:
                next(stored)
        return self._build_row(document, iter(images), [one["signature"] for one in row[CONTENTS.name]])

    def _build_row(
        self, document: Document, images: Iterator[SegmentTokens], signatures: Sequence[bytes | None]
    ) -> dict[str, Any]:
        given = [one if isinstance(one, TextSegment) else next(images) for one in document.segments]
        segments = tokenize_segments(given, self.text, document.has_system_prompt, self.read_again)
        made = DocumentTokens(document.sample_id, document.family, segments)
        size = self._size(made)
        row = to_row(made, *size, document.origins)
        row[CONTENTS.name] = list_contents(document, signatures)
        if self.text.markers:
            dialogue = as_dialogue(made, self.text)  # text-only documents are returned unchanged
            row["dialogue_tokens"], row["dialogue_pairs"] = size if dialogue is made else self._size(dialogue)
        return with_selection_columns(row, document)

    def _size(self, document: DocumentTokens) -> tuple[int, int]:
        """Return a document's number of sequence positions, and its number of allowed attention pairs."""
        parts = to_parts(document, {schedule.name: schedule for schedule in self.schedules})
        return position_count(parts, self.context_mode), allowed_pairs(parts, self.context_mode)

    def _seed(self, place: _DocumentImage) -> int:
        """Return an image's self-correction seed: a hash of its document, index, base seed and level."""
        sample_id = place.owner.document.sample_id
        key = f"{sample_id}/{place.number}/{self.seed}/{self.level}".encode()
        return int.from_bytes(hashlib.blake2b(key, digest_size=8).digest(), "little")
