"""The stage thinking/scored: measure a source's triplets (instruction, reasoning, image).

Images are measured as in text-to-image curation, and no thresholds are applied. Readers deliver the
instruction as the image's caption, and the reasoning in the image's metadata.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.pictures import measures as pictures
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.stages import Measures, measure
from nextscale.jobs.curate.thinking.documents import triplet_id
from nextscale.jobs.ingest.sources import Record, canonical
from nextscale.jobs.ingest.sources.settings import (
    PluginSource,
    Source,
    TableSource,
    TripletParquetSource,
    part_of,
)
from nextscale.jobs.ingest.sources.shards import Shard

SCHEMA = pa.schema(
    [
        *(field for field in pictures.SCORES_SCHEMA if not field.name.startswith("caption")),
        ("instruction", pa.string()),
        ("reasoning", pa.string()),
    ]
)


def run(spec: JobSpec[ScoreSettings], report: Reporter) -> Manifest:
    """Measure the drop's triplets (instruction, reasoning, image), and publish their catalogue."""
    catalogue, files = measure(spec, report, measures(spec.settings, spec.earlier), "triplets")
    return commit(spec, files, count_rows(catalogue), {})


def measures(settings: ScoreSettings, earlier: Sequence[str] = ()) -> Measures[Record]:
    """Bundle the functions that read and measure chain-of-thought records (instruction, reasoning, image).

    A record's row has the usual image measures and the two texts. A missing text becomes an empty string, but
    an instruction that cannot be read rejects the record.
    """
    of_pictures = pictures.measures(settings, earlier)

    def row(record: Record, shard: Shard) -> dict[str, Any]:
        metadata = json.loads(record.metadata or "{}")
        reasoning = metadata.pop(_reasoning_key(settings.source, shard.part), None)
        found = of_pictures.row(record, shard) | {
            "instruction": _keep_unless_blank(record.caption),
            "reasoning": _keep_unless_blank(reasoning),
            "metadata": canonical(metadata),
        }
        found["reason"] = found["reason"] or record.caption_problem
        return found | {"sample_id": triplet_id(found)}

    return replace(of_pictures, row=row, schema=SCHEMA)


def _keep_unless_blank(text: object) -> str:
    return text if isinstance(text, str) and text.strip() else ""


def _reasoning_key(source: Source, part: str) -> str:
    one: Any = part_of(source, part)
    if isinstance(one, PluginSource | TableSource):
        return "reasoning"
    return str(one.reasoning_column if isinstance(one, TripletParquetSource) else one.reasoning_key)
