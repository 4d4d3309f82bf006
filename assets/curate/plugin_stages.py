"""This module declares the stages that run scoring and captioning plug-ins on each record.

Each plug-in has its own asset, so that it is computed and cached independently of the others.
"""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.assets.checks.filter_rates import HAS_INPUT
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.job import Resources
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.scores.settings import PerRecord, PerRecordSettings, Score, score_key
from nextscale.jobs.ingest.sources.settings import Source


def score_assets(
    measured: str, scores: Mapping[str, Score], source: Source, max_bytes: int
) -> list[JobAsset]:
    """Return one asset for each score plug-in, which scores the records that the asset `measured` keeps."""
    family = measured.partition("/")[0]
    return [
        per_record_asset(score_key(family, name), measured, score.without_limits, source, max_bytes)
        for name, score in sorted(scores.items())
    ]


def per_record_asset(key: str, measured: str, plugin: PerRecord, source: Source, max_bytes: int) -> JobAsset:
    """Build the asset that runs a plug-in on each record that `measured` keeps, and stores the results."""
    notes = plugin._builtin.corrections if plugin._builtin else ()
    if not notes and key.startswith("video/") and plugin.of in (None, "image", "file"):
        notes = ("scores see every frame that a document can show",)
    return stage(
        key,
        "curate.scores.run",
        (measured,),
        PerRecordSettings(source=source, max_bytes=max_bytes, plugin=plugin),
        f"The score from `{plugin.target}` for each usable record, before thresholds.",
        (NONE_FAILED, HAS_INPUT),
        version=str(1 + len(notes)),
        corrections={str(version): note for version, note in enumerate(notes, 2)},
        resources=Resources(workers=plugin.workers, gpus=plugin.gpus),
    )


def _none_failed(output: Published) -> Verdict:
    counts = output.manifest.counts
    if not counts.errored:
        return Verdict(True, counts.describe())
    rows = output.catalogue()
    (first,) = rows.filter(pc.equal(rows["status"], "errored")).slice(0, 1).to_pylist()
    why = f"{counts.errored} of {counts.total} records errored, first {first['source']}: {first['detail']}"
    return Verdict(False, printable(why), {"errored": counts.errored})


NONE_FAILED = Check("none_failed", "The plug-in succeeds for every record.", _none_failed, blocks=False)
