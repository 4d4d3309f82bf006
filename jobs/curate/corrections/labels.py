"""Compute the topics and aesthetic scores of the images that corrections restore or rewrite.

Training stages select their images by these labels, and the Composition page counts the topics.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.corrections.log import Correction
from nextscale.jobs.curate.corrections.settings import CorrectSettings
from nextscale.jobs.curate.corrections.wanted import select_rows
from nextscale.jobs.curate.originals import Row
from nextscale.jobs.curate.t2i.topics import classify_by_text


def label_images(
    spec: JobSpec[CorrectSettings],
    catalogue: pa.Table,
    restored: Sequence[Row],
    corrections: Mapping[int, Correction],
) -> dict[int, Row]:
    """Return the new catalogue values of the restored and the rewritten images, by sample id."""
    if (settings := spec.settings.topics) is None:
        return {}
    ids = [row["sample_id"] for row in restored]
    tables = (kept_rows(read_catalogue(folder)) for folder in spec.inputs.get("t2i/embedded", ()))
    embedded = [row for table in tables for row in select_rows(table, ids)]
    labels = {row["sample_id"]: {"aesthetic": row["aesthetic"]} for row in embedded}
    if settings.topics.by == "picture":
        rows, topics = embedded, _classify_images(spec.model_copy(update={"settings": settings}), embedded)
    else:
        captions = {id_: one.texts[0] for id_, one in corrections.items() if 0 in one.texts}
        rows = [*restored, *select_rows(kept_rows(catalogue), list(captions))]
        texts = [captions.get(row["sample_id"], row["caption"]) for row in rows]
        table = pa.table({"source": [row["source"] for row in rows], "caption": texts})
        classes = read_classes(only_input(spec, spec.settings.documents)) if rows else {}
        found = classify_by_text(table, classes, settings.topics)
        topics = [{"topic": topic, "subtopic": subtopic} for topic, subtopic in found]
    for row, topic in zip(rows, topics, strict=True):
        labels.setdefault(row["sample_id"], {}).update(topic)
    return labels


def _classify_images(spec: JobSpec[Any], rows: Sequence[Row]) -> list[Row]:
    if not rows:
        return []
    from nextscale.jobs.curate.t2i.zero_shot import classify_pictures  # It loads torch.

    return [
        {"topic": one.topic, "subtopic": one.subtopic, "topic_probability": one.probability}
        for one in classify_pictures(spec, [row["source"] for row in rows])
    ]
