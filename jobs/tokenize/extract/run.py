"""The job that tokenises curated documents at one resolution level (paper 4: pre-extraction).

Training reads the same tokens in every epoch, so they are computed once. Each curated tar is one work unit,
and becomes one Parquet file.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, CATALOGUE, Counts
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, open_table, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.encoders.memory import worker_bytes
from nextscale.jobs.common.models.load import tokenizer_config
from nextscale.jobs.common.runtime.attempts import close_attempts, new_session
from nextscale.jobs.common.runtime.units import TRIES_IF_COUNTED, Unit, run_units
from nextscale.jobs.tokenize.extract.figures import total_figures
from nextscale.jobs.tokenize.extract.plan import Plan, Tar, tar_units
from nextscale.jobs.tokenize.extract.reuse import earlier_tokens
from nextscale.jobs.tokenize.extract.settings import TokensSettings
from nextscale.jobs.tokenize.extract.show import decoded_back
from nextscale.jobs.tokenize.extract.unit import Extractor
from nextscale.jobs.tokenize.extract.used_documents import Share, is_read, read_used
from nextscale.jobs.tokenize.tokenizer.check import require_codebook, require_level
from nextscale.model.exports.text_loading import load_text

TOKENIZER = "tokenizer/joint"
_USED = "used/"


def run(spec: JobSpec[TokensSettings], report: Reporter) -> Manifest:
    """Tokenise the curated documents of the inputs, and return the manifest of the output.

    The catalogue records the reason for every document that has no tokens.

    Raises:
        UserError: the recipe is incompatible with the tokenizer, or a curated shard is damaged.
    """
    output = Output(spec.output)
    (tokenizer,) = spec.inputs.get(TOKENIZER, [None])
    hash_ = None if tokenizer is None else read_manifest(tokenizer).hash
    session, shares = new_session(), _shares(spec)
    plan = Plan(
        output, tokenizer, hash_, spec.settings, spec.seed, session, spec.inference, shares, spec.cache
    )
    sizes = _check(plan)
    keys = [key for key in sorted(spec.inputs) if key != TOKENIZER and not key.startswith(_USED)]
    units = tar_units([folder for key in keys for folder in spec.inputs[key]])
    if tokenizer and spec.settings.tokens.device == "cpu" and spec.inference.wants_gpu:
        report.log("images are encoded on CPUs; for GPUs, set tokens.device=cuda")
    receipts = run_units(
        output,
        units,
        Extractor,
        report,
        spec.resources,
        arguments=(plan, earlier_tokens(spec.earlier)),
        noun="documents",
        tries=TRIES_IF_COUNTED,
        worker_bytes=worker_bytes([tokenizer]) if tokenizer else 0,
    )
    files = [output.publish_table(CATALOGUE, _catalogue(output, units, receipts))]
    files += [entry for receipt in receipts for entry in receipt.files]
    counts = sum((receipt.counts for receipt in receipts), Counts())
    shown = decoded_back(plan, units, receipts, report)
    again = close_attempts(output, report)
    manifest = commit(spec, files, counts, total_figures(receipts) | sizes | shown | plan.provenance())
    if counts.errored:
        report.log(f"{counts.errored} documents errored; the catalogue says why")
    # The retry count is only displayed, and not stored, because it varies between runs on the same data.
    return manifest.model_copy(update={"metadata": manifest.metadata | {"units_tried_again": again}})


def _shares(spec: JobSpec[TokensSettings]) -> tuple[Share, ...] | None:
    """Return the subsets of this drop to encode with `tokens.only_used`, or None to encode everything."""
    drop = (spec.partition or "").rpartition("|")[0]
    for key, (folder, *_) in spec.inputs.items():
        if key.startswith(_USED):
            return tuple(one for one in read_used(folder).shares if is_read(drop, one.drops))
    return None


def _check(plan: Plan) -> dict[str, Any]:
    """Validate the recipe against its tokenizers once at the start, instead of failing for every document.

    Returns:
        The vocabulary size of each tokenizer.
    """
    settings = plan.settings
    sizes = {"text_vocabulary": load_text(settings.text_tokenizer).size}
    if plan.tokenizer is None:
        return sizes
    tokenizer = tokenizer_config(plan.tokenizer)
    assert settings.level is not None
    require_level(tokenizer, str(settings.level_name), settings.level)
    require_codebook(tokenizer, settings.tokens.self_correction.top_k)
    return sizes | {"codebook_size": tokenizer.codebook_size}


_SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        ("attempts", pa.int32()),  # errored documents only
        ("family", pa.string()),
        ("tokens", pa.int32()),
        ("pairs", pa.int64()),
        ("schedules", pa.list_(pa.string())),  # one per image, in order
        ("unit", pa.string()),
    ]
)


def _catalogue(output: Output, units: Sequence[Unit[Tar]], receipts: Sequence[Receipt]) -> pa.Table:
    """Build the catalogue with one row per input document, sorted by source (`<curated tar>#<document>`)."""
    tables = [_SCHEMA.empty_table()]
    for unit, receipt in zip(units, receipts, strict=True):
        for rows in _rows(output, receipt):
            for row in rows:
                row["source"] = f"{unit.payload.label}#{format_id(row['sample_id'])}.json"
                row["unit"] = unit.name
            tables.append(pa.Table.from_pylist(rows, schema=_SCHEMA))
    return pa.concat_tables(tables).sort_by("source")


def _rows(output: Output, receipt: Receipt) -> Iterator[list[dict[str, Any]]]:
    """Yield a unit's catalogue rows in batches: first the documents with tokens, then the refused ones."""
    columns = ["sample_id", "family", "segments", "tokens", "pairs"]
    for entry in receipt.files:
        with open_table(storage.join(output.uri, entry.path)) as parquet:
            for batch in parquet.iter_batches(columns=columns, use_threads=False):
                rows = batch.to_pylist()
                for row in rows:
                    schedules = [s["schedule"] for s in row.pop("segments") if s["kind"] == "image"]
                    row |= {"status": "kept", "schedules": schedules}
                yield rows
    yield [{**entry, "sample_id": parse_id(entry["sample_id"])} for entry in receipt.metadata["refused"]]
