"""Compute the statistics of an extraction, for each work unit and for the whole job."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np

from nextscale.infra.outputs.manifest import Receipt
from nextscale.model.scales import ScaleSchedule

Rows = Sequence[dict[str, Any]]


def unit_figures(rows: Rows, schedules: Sequence[ScaleSchedule]) -> dict[str, Any]:
    """Return a unit's statistics for its receipt: family totals, images per schedule and changed codes."""
    families: dict[str, Counter[str]] = {}
    for row in rows:
        sums = {"documents": 1, "tokens": row["tokens"], "pairs": row["pairs"]}
        families.setdefault(row["family"], Counter()).update(sums)
    used = Counter(s["schedule"] for row in rows for s in row["segments"] if s["kind"] == "image")
    return {
        "families": {family: dict(sums) for family, sums in sorted(families.items())},
        "schedules": dict(sorted(used.items())),
        "changed": changed_by_scale(rows, schedules),
    }


def total_figures(receipts: Sequence[Receipt]) -> dict[str, Any]:
    """Combine the units' statistics into the totals for the manifest.

    The result includes the bytes per document, and the fraction of inputs that self-correction changed at
    each scale.
    """
    schedules: Counter[str] = sum((Counter(r.metadata["schedules"]) for r in receipts), Counter())
    documents = sum(receipt.counts.kept for receipt in receipts)
    stored = sum(entry.bytes for receipt in receipts for entry in receipt.files)
    families: dict[str, Counter[str]] = {}
    for receipt in receipts:
        for family, sums in receipt.metadata["families"].items():
            families.setdefault(family, Counter()).update(sums)
    figures: dict[str, Any] = {
        "documents": documents,
        "images": schedules.total(),
        "tokens": sum(sums["tokens"] for sums in families.values()),
        "families": {family: dict(sums) for family, sums in sorted(families.items())},
        "bytes": stored,
        "bytes_per_document": round(stored / documents, 1) if documents else 0.0,
    }
    if schedules:
        changed, inputs = np.sum([receipt.metadata["changed"] for receipt in receipts], axis=0).T
        share = (changed / np.maximum(inputs, 1)).tolist()
        figures |= {"schedules": dict(sorted(schedules.items())), "corrected_share": share}
    return figures


def changed_by_scale(rows: Rows, schedules: Sequence[ScaleSchedule]) -> list[list[int]]:
    """Count, for each scale, the input codes that self-correction made differ from their target codes.

    Return one pair [changed codes, all codes] per scale. Only images that the model learns to generate are
    counted.
    """
    by_name = {schedule.name: schedule for schedule in schedules}
    totals = np.zeros((max((len(s.grids) for s in schedules), default=0), 2), np.int64)
    for row in rows:
        bits = np.unpackbits(np.frombuffer(row["changed"], np.uint8), bitorder="little")
        at = 0
        for segment in row["segments"]:
            if segment["kind"] == "image":
                schedule = by_name[segment["schedule"]]
                scales = len(schedule.grids)
                places = [at + start for start in schedule.starts]
                at += schedule.tokens
                if segment["loss"]:
                    totals[:scales, 0] += np.add.reduceat(bits[:at], places, dtype=np.int64)
                    totals[:scales, 1] += schedule.lengths
    found: list[list[int]] = totals.tolist()
    return found
