"""The result of one output of a run."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.infra.catalogue import Counts


@dataclass(frozen=True)
class StageResult:
    """One output after a run: its counts, how long it took, and whether it was reused."""

    asset: str
    partition: str | None
    counts: Counts
    seconds: float
    reused: bool
    folder: str
