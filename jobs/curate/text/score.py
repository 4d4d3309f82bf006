"""The stage text/scored: measure every text of a drop, holding one text in memory at a time.

The measures are the statistics for Gopher's quality and repetition rules (Rae et al., arXiv 2112.11446,
appendix A1), and a MinHash signature of the text's word n-grams (Broder, 1997). No thresholds are applied
here.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from itertools import filterfalse, pairwise, repeat
from typing import Any, Final

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import MEASURED_FIELDS, count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.words import fold_each, stands_alone, words
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.stages import SUFFIX, Measures, measure
from nextscale.jobs.curate.text.dialogue_copies import SENTENCES, hash_sentences
from nextscale.jobs.curate.text.minhash import compute_minhash
from nextscale.jobs.curate.text.settings import TextScoreSettings
from nextscale.jobs.ingest.sources import ChatRecord, TextRecord
from nextscale.jobs.ingest.sources.large_files import split_large_file
from nextscale.jobs.ingest.sources.read import read_texts

FAMILY: Final = "text"

SCORES_SCHEMA = pa.schema(
    [
        *MEASURED_FIELDS,
        ("subset", pa.string()),
        ("sha256", pa.string()),
        ("opening", pa.string()),  # the start of the text, for people who browse a catalogue
        ("characters", pa.int64()),
        ("words", pa.int64()),
        ("word_length", pa.float64()),  # average characters per word
        ("symbols", pa.float64()),  # `#` and ellipses per word
        ("alphabetic", pa.float64()),  # fraction of words with a letter
        ("stop_words", pa.int64()),  # distinct stop words, in English and in scripts without spaces
        ("bullet_lines", pa.float64()),  # this and the next two: fractions of the non-empty lines
        ("ellipsis_lines", pa.float64()),
        ("repeated_lines", pa.float64()),
        ("top_phrase", pa.float64()),  # fraction of characters in the most frequent word pair, if repeated
        ("signature", pa.binary()),  # see `compute_minhash`
    ]
)
"""The schema of the text measures, one row per record. `reason` is set only if the source reports one."""

_DIALOGUE_FIELDS = (pa.field("turns", pa.int64()), pa.field(SENTENCES, pa.binary()))
"""The columns that only dialogues have: the number of turns, and the hashes of the sentences."""

OPENING_CHARACTERS = 120

SHINGLE_WORDS = 5

_STOP_WORDS = frozenset({"the", "be", "to", "of", "and", "that", "have", "with", "is", "are", "a", "in"})
_STOP_PHRASES = (
    *("的", "是", "在", "不", "有", "和"),  # Chinese
    *("の", "に", "は", "を", "が", "と", "で"),  # Japanese
    *("ที่", "และ", "ใน", "เป็น", "ของ"),  # Thai
    *("ທີ່", "ແລະ", "ໃນ", "ເປັນ", "ຂອງ"),  # Lao
    *("និង", "នៅ", "ជា", "ដែល", "ក្នុង"),  # Khmer
    *("သည်", "ကို", "များ", "နှင့်", "တွင်"),  # Burmese
)
"""The stop words of scripts without spaces between words. They are matched anywhere in the text."""

_USUAL_LENGTH = 5
"""The word length that is assumed for a character which counts as a whole word, as in Chinese."""

_PUNCTUATION = ".,;:!?\"'()[]。、「」『』《》"
_BULLETS = ("-", "*", "•", "‣", "·")
_ELLIPSES = ("...", "…")


def run(spec: JobSpec[TextScoreSettings], report: Reporter) -> Manifest:
    """Measure the drop's texts and publish their catalogue. Only unreadable records are rejected."""
    catalogue, files = measure(spec, report, measures(spec.settings), "texts")
    # The manifest's hash depends on the order of the files, so keep the score tables first.
    files.sort(key=lambda file: not file.path.endswith(SUFFIX))
    characters = sum(kept_rows(catalogue)["characters"].to_pylist())
    return commit(spec, files, count_rows(catalogue), {"characters": characters})


def measures(settings: TextScoreSettings) -> Measures[TextRecord]:
    """Bundle the reader, the measuring function and the schema with which a stage measures texts."""
    return Measures(
        TextRecord,
        lambda shard: read_texts(settings.source, shard, settings.max_bytes),
        lambda record, shard: score_row(record, shard.name, shard.part),
        SCORES_SCHEMA,
        split_shard=lambda shard: split_large_file(settings.source, shard, settings.max_bytes),
        optional=_DIALOGUE_FIELDS,
    )


def score_row(record: TextRecord, shard: str, part: str) -> dict[str, Any]:
    """Measure a record's text, and return its row in `SCORES_SCHEMA`.

    The row of a record without a text has a reason and no measures.
    """
    subset = "/".join(filter(None, (part, record.subset)))
    row: dict[str, Any] = {"source": record.source, "reason": None, "shard": shard, "subset": subset}
    if record.text is None:
        reason = record.reason or "no_text"
        id_ = sample_id(FAMILY, [b"", record.source.encode()])
        return row | {"sample_id": id_, "reason": reason, "detail": record.detail}
    data, text = _content(record), record.text
    if isinstance(record, ChatRecord):
        # Many dialogues share a long system prompt, which would make them near duplicates.
        text = "\n\n".join(turn.text for turn in record.turns if turn.role != "system")
        row |= {"turns": len(record.turns), SENTENCES: hash_sentences(record.turns)}
    known = {
        "sample_id": sample_id(FAMILY, [data]),
        "sha256": hashlib.sha256(data).hexdigest(),
        "opening": " ".join(text[: 2 * OPENING_CHARACTERS].split())[:OPENING_CHARACTERS],
    }
    return row | known | measure_text(text) | {"characters": len(record.text)}


def _content(record: TextRecord) -> bytes:
    """Return the bytes from which a text's id and checksum are computed. A dialogue's include the roles."""
    if isinstance(record, ChatRecord):
        return json.dumps([(turn.role, turn.text) for turn in record.turns]).encode()
    return (record.text or "").encode()


def _is_same(row: dict[str, Any], record: TextRecord) -> bool:
    """Return whether a re-read text still has the checksum that was stored when it was measured."""
    return record.text is not None and hashlib.sha256(_content(record)).hexdigest() == row["sha256"]


def measure_text(text: str) -> dict[str, Any]:
    """Compute a text's quality statistics and MinHash signature: `SCORES_SCHEMA` from `characters` onwards.

    The statistics of an empty text are 0.
    """
    # Built-in functions are mapped over the words, because a step in Python for each word is far slower.
    found = words(text)
    lowered = list(map(str.casefold, found))
    lines = list(filter(None, map(str.strip, text.splitlines())))
    count, line_count = max(1, len(found)), max(1, len(lines))
    symbols = text.count("#") + sum(map(text.count, _ELLIPSES))
    alone = list(filter(stands_alone, filterfalse(str.isascii, found)))
    letterless = sum(not any(map(str.isalpha, word)) for word in filterfalse(str.isalpha, found))
    return {
        "characters": len(text),
        "words": len(found),
        "word_length": (len("".join(found)) - len("".join(alone)) + _USUAL_LENGTH * len(alone)) / count,
        "symbols": symbols / count,
        "alphabetic": (len(found) - letterless) / count,
        "stop_words": len(_STOP_WORDS.intersection(map(str.strip, lowered, repeat(".,;:!?"))))
        + sum(map(text.__contains__, _STOP_PHRASES)),
        "bullet_lines": sum(map(str.startswith, lines, repeat(_BULLETS))) / line_count,
        "ellipsis_lines": sum(map(str.endswith, lines, repeat(_ELLIPSES))) / line_count,
        "repeated_lines": (len(lines) - len(set(lines))) / line_count,
        "top_phrase": _top_phrase(lowered, len(text)),
        "signature": _signature(found),
    }


def _top_phrase(lowered: list[str], characters: int) -> float:
    """Return the fraction of characters in all occurrences of the most frequent word pair, as in Gopher."""
    pairs = Counter(pairwise(lowered))
    if (number := max(pairs.values(), default=0)) < 2:
        return 0.0
    first, second = min(pair for pair, occurrences in pairs.items() if occurrences == number)
    return number * (len(first) + len(second) + (0 if stands_alone(first) else 1)) / characters


def _signature(found: list[str]) -> bytes:
    """Return the MinHash signature of a text's word 5-grams, ignoring case and surrounding punctuation."""
    plain = list(map(str.encode, map(str.strip, fold_each(found), repeat(_PUNCTUATION))))
    runs = zip(*(plain[n:] for n in range(SHINGLE_WORDS)), strict=False)
    return compute_minhash(map(b" ".join, runs if len(plain) >= SHINGLE_WORDS else [plain]))
