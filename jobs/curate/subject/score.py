"""The stage subject/scored: measure every image as in text-to-image curation, and record its group.

No thresholds are applied here, so every decodable image with a group is kept.
"""

from __future__ import annotations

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
from nextscale.jobs.curate.subject.folder_names import name_subject
from nextscale.jobs.ingest.sources import STATED_SUBJECT, Record, canonical
from nextscale.jobs.ingest.sources.settings import FolderSource, part_of
from nextscale.jobs.ingest.sources.shards import Shard

SCHEMA = pictures.SCORES_SCHEMA.append(pa.field("group", pa.string()))


def run(spec: JobSpec[ScoreSettings], report: Reporter) -> Manifest:
    """Decode and measure the drop's images, record their groups, and publish their catalogue."""
    catalogue, files = measure(spec, report, measures(spec.settings, spec.earlier), "images")
    return commit(spec, files, count_rows(catalogue), {})


def measures(settings: ScoreSettings, earlier: Sequence[str] = ()) -> Measures[Record]:
    """Bundle the functions that read and measure images, and record each image's group, such as its album.

    An image without a group is rejected. An image in several groups has the same sample id in each. If the
    source has one subject per folder, the column `truth` states that subject.
    """
    of_pictures = pictures.measures(settings, earlier)

    def row(record: Record, shard: Shard) -> dict[str, Any]:
        found = of_pictures.row(record, shard) | {"group": record.group}
        if found["reason"] is None and not record.group:
            found |= {"reason": "no_group", "detail": "it appeared in no page, album or folder"}
        source = part_of(settings.source, shard.part)
        if record.group and isinstance(source, FolderSource) and source.one_subject_per_folder:
            subject = name_subject(record.group.removeprefix(shard.part))
            found["truth"] = canonical({STATED_SUBJECT: subject})
        return found

    return replace(of_pictures, row=row, schema=SCHEMA)
