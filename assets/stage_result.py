"""This module defines the summary that a run reports for each output that it builds or reuses."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.infra.outputs.catalogue import Counts


@dataclass(frozen=True)
class StageResult:
    """The summary of an output after a run: its record counts, its duration, and whether it was reused."""

    asset: str
    partition: str | None
    counts: Counts
    seconds: float
    reused: bool
    folder: str
