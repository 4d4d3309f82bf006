"""The stage text/scored: measure every text of a drop. No thresholds are applied here."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator
from typing import Final

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import MEASURED_FIELDS, count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.attempts import die
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.originals import cut
from nextscale.jobs.curate.stages import SUFFIX, Measures, Row, measure
from nextscale.jobs.curate.text.dialogue_copies import SENTENCES, hash_sentences
from nextscale.jobs.curate.text.measures import measure_texts
from nextscale.jobs.curate.text.settings import TextScoreSettings
from nextscale.jobs.ingest.sources import ChatRecord, TextRecord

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
        ("signature", pa.binary()),  # see `compute_minhashes`
    ]
)
"""The schema of the text measures, one row per record. `reason` is set only if the source reports one."""

_DIALOGUE_FIELDS = (pa.field("turns", pa.int64()), pa.field(SENTENCES, pa.binary()))
"""The columns that only dialogues have: the number of turns, and the hashes of the sentences."""

OPENING_CHARACTERS = 120

_BATCH_CHARACTERS = 1 << 20
"""The number of characters that are measured at once. The arrays of a larger batch outgrow a CPU cache."""

_TEXT = "unmeasured_text"
"""The key under which a row carries its text from `_describe_record` to `_add_measures`."""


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
        settings.source,
        settings.max_bytes,
        lambda record, shard: _describe_record(record, shard.name, shard.part),
        SCORES_SCHEMA,
        complete=_add_measures,
        optional=_DIALOGUE_FIELDS,
    )


def _describe_record(record: TextRecord, shard: str, part: str) -> Row:
    """Return a record's row in `SCORES_SCHEMA`, with its text in place of the statistics and the signature.

    The row of a record without a text has a reason instead.
    """
    subset = "/".join(filter(None, (part, record.subset)))
    row: Row = {"source": record.source, "reason": None, "shard": shard, "subset": subset}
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
    return row | known | {"characters": len(record.text), _TEXT: text}


def _add_measures(rows: Iterable[Row]) -> Iterator[Row]:
    """Yield the rows, and replace each text by its measures. One batch of texts is in memory at a time."""
    for batch in cut(rows, lambda row: len(row.get(_TEXT, "")), _BATCH_CHARACTERS):
        unmeasured = [row for row in batch if _TEXT in row]
        try:
            measured = measure_texts([row.pop(_TEXT) for row in unmeasured])
        except MemoryError:
            die()
        for row, values in zip(unmeasured, measured, strict=True):
            row |= values | {"characters": row["characters"]}
        yield from batch


def _content(record: TextRecord) -> bytes:
    """Return the bytes from which a text's id and checksum are computed. A dialogue's include the roles."""
    if isinstance(record, ChatRecord):
        return json.dumps([(turn.speaker, turn.text) for turn in record.turns]).encode()
    return (record.text or "").encode()


def is_same_text(row: Row, record: TextRecord) -> bool:
    """Return whether a re-read text still has the checksum that was stored when it was measured."""
    return record.text is not None and hashlib.sha256(_content(record)).hexdigest() == row["sha256"]
