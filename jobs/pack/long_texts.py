"""Cut the plain texts that are too long for a pack into pieces, at a paragraph or a sentence.

Each stage cuts for its own limits, so a stage with longer packs learns from longer contexts. The pieces are
consecutive slices of the text's token ids, and nothing is tokenised again. Dialogues are never cut.

In a pack, a piece has an id of its own, and the sample id of its text as its first origin. The catalogue
lists it under the id of the text, so takedowns and traces find it. The held-out side is chosen for the whole
text, before the cut. The steps `scatter` and `split` both cut a token file as they read it, and get the same
pieces.

Shapes: N documents of a token file, R rows after the cut.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.outputs.piece_ids import shift_ids
from nextscale.jobs.common.formats.schemas import read_token_columns
from nextscale.jobs.pack.contents import Mask
from nextscale.jobs.pack.records import Cost, Ints
from nextscale.jobs.pack.settings import Packing

Decode = Callable[[Sequence[int]], str]

_BREAKS = tuple(
    re.compile(f"(?s).*(?:{pattern})")
    for pattern in (
        r"\n\r?\n",
        r"[.!?\u061f\u0964][\"')\u2019\u201d]*(?:\r?\n|(?=\s))|[\u3002\uff01\uff1f][\u201d\u300d]*",
        r"\n",
        r"\S(?=\s)|[\u3001\uff0c]",
    )
)
"""The patterns that match up to the last end of a paragraph, a sentence, a line and a word, the best first.

A sentence comes before a line, because the lines of a book or an e-mail end in the middle of sentences.
"""

_CHARACTER_TOKENS = 4
"""The largest number of tokens in one character, which has up to four bytes."""

_MAX_SHIFT = 32
"""The number of tokens that are searched for the start of a character. A run of U+FFFD has none."""


@dataclass(frozen=True)
class Pieces:
    """The rows of a token file after its long texts are cut."""

    documents_R: Ints
    """The row of each piece's text, or of each whole document, in the token file."""
    numbers_R: Ints
    """The number of each piece in its text, counted from 1. A whole document has 0."""
    tokens_R: Ints

    def expand(self, table: pa.Table) -> pa.Table:
        """Return columns of the token file with one row for each piece, in place of each text that is cut."""
        is_piece, tokens = self.numbers_R > 0, self.tokens_R
        pairs = tokens * (tokens + 1) // 2
        sizes = {"tokens": tokens, "pairs": pairs, "dialogue_tokens": tokens, "dialogue_pairs": pairs}
        columns = []
        for name, column in zip(table.column_names, table.columns, strict=True):
            if name == "text_ids":
                columns.append(self._slice_ids(column.combine_chunks()))
                continue
            values = column.take(self.documents_R).combine_chunks()
            if name in sizes:
                values = pc.if_else(is_piece, pa.array(sizes[name], column.type), values)
            elif name == "sample_id":
                values = pa.array(shift_ids(values.to_numpy(), self.numbers_R))
            elif name == "origins":
                texts = table["sample_id"].take(self.documents_R).to_pylist()
                origins = [[id_, *some] for id_, some in zip(texts, values.to_pylist(), strict=True)]
                values = pc.if_else(is_piece, pa.array(origins, column.type), values)
            elif name == "segments":
                segments = [[{"kind": "text", "length": one, "loss": True}] for one in tokens.tolist()]
                values = pc.if_else(is_piece, pa.array(segments, column.type), values)
            columns.append(values)
        return pa.Table.from_arrays(columns, schema=table.schema)

    def _slice_ids(self, ids: pa.BinaryArray) -> pa.BinaryArray:
        """Divide the bytes of the token ids among the rows. A copy of a text per piece would be quadratic."""
        whole = pc.binary_length(ids).to_numpy()[self.documents_R]
        ends = np.cumsum(np.where(self.numbers_R > 0, 4 * self.tokens_R, whole))
        _, starts, data = ids.buffers()
        offsets = np.frombuffer(starts, np.int32)[ids.offset] + np.append(0, ends)
        return pa.Array.from_buffers(ids.type, len(ends), [None, pa.py_buffer(offsets.astype("<i4")), data])


@dataclass(frozen=True)
class TextCutter:
    """The limits by which a stage cuts plain texts."""

    text_tokenizer: str
    max_whole: int
    """The number of tokens above which a text is cut."""
    max_piece: int
    """The maximum number of tokens in a piece."""

    @classmethod
    def for_stage(cls, text_tokenizer: str, packing: Packing, cost: Cost) -> TextCutter:
        """Choose the limits with which no plain text is rejected for its length or for its cost."""
        if packing.packer == "fixed_length":
            return cls(text_tokenizer, packing.max_tokens, packing.max_tokens)
        # The real budget depends on the pieces. No data can give a lower one than documents of one token.
        budget = packing.fill * packing.max_tokens * (cost.per_position + cost.per_pair)
        lengths = np.arange(1, packing.max_tokens + 1)
        size = max(1, int((cost.of(lengths, lengths * (lengths + 1) // 2) <= budget).sum()))
        return cls(text_tokenizer, packing.max_tokens if packing.oversize == "alone" else size, size)

    def find_long(self, parquet: pq.ParquetFile, uri: str) -> Mask:
        """Return a mask of the documents to cut in a token file of texts, without reading their token ids."""
        table = read_token_columns(parquet, ["tokens", "segments"], uri)
        is_plain_N = pc.list_value_length(table["segments"]).to_numpy() == 1
        return np.asarray(is_plain_N & (table["tokens"].to_numpy() > self.max_whole))

    def cut_file(self, parquet: pq.ParquetFile, uri: str) -> Pieces | None:
        """Cut the long texts in a token file of texts, or return None if it has none."""
        is_long_N = self.find_long(parquet, uri)
        if not is_long_N.any():
            return None
        table = read_token_columns(parquet, ["tokens", "text_ids"], uri)
        decode = load_decoder(self.text_tokenizer)
        rows: list[tuple[int, int, int]] = []
        for row, tokens in enumerate(table["tokens"].to_pylist()):
            if is_long_N[row]:
                ids = np.frombuffer(table["text_ids"][row].as_py(), "<u4").tolist()
                lengths = cut_text(ids, self.max_piece, decode)
                rows += ((row, number, length) for number, length in enumerate(lengths, 1))
            else:
                rows.append((row, 0, tokens))
        return Pieces(*np.array(rows, np.int64).T)


def cut_text(ids: Sequence[int], size: int, decode: Decode) -> Iterator[int]:
    """Yield the lengths of a text's pieces, which have at most `size` tokens each.

    Each cut is at the best break in the second half of the longest possible piece. Without any break, it is
    between two characters.
    """
    start = 0
    while len(ids) - start > size:
        end = _find_cut(ids, start + (size + 1) // 2, start + size, decode)
        yield end - start
        start = end
    yield len(ids) - start


def _find_cut(ids: Sequence[int], low: int, high: int, decode: Decode) -> int:
    """Return the index from `low` to `high` of the token that should start the next piece."""

    def starts_character(at: int) -> bool:
        counts = range(1, _CHARACTER_TOKENS + 1)
        return any(not decode(ids[at : at + count]).startswith("\ufffd") for count in counts)

    def align(at: int) -> int:
        return next(filter(starts_character, range(at, max(low, at - _MAX_SHIFT) - 1, -1)), at)

    high = align(high)
    text = decode(ids[low:high])
    found = next(filter(None, (pattern.match(text) for pattern in _BREAKS)), None)
    if found is None:
        return high
    # Find the last token from which on the ids still hold all characters after the break.
    rest = len(text) - found.end()
    beyond = bisect_left(range(low, high + 1), True, key=lambda at: len(decode(ids[align(at) : high])) < rest)
    return align(low + max(0, beyond - 1))


@cache
def load_decoder(text_tokenizer: str) -> Decode:
    """Return a function that decodes token ids from the middle of a text."""
    from nextscale.model.exports.text_loading import load_text  # Most packings need no tokenizer.

    text = load_text(text_tokenizer)
    # SentencePiece drops the space at the start of what it decodes, so a word goes first.
    word = text.encode("a")
    skipped = len(text.decode(word))
    return lambda ids: text.decode([*word, *ids])[skipped:]
