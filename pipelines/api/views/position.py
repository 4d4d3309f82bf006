"""Track the position of a job within its run, as in "asset 12 of 61"."""

from __future__ import annotations

from collections.abc import Iterable

OutputKey = tuple[str, str | None]
"""The identifier of an output: an asset's key, and a partition or None."""


class RunPosition:
    """A counter of a run's finished outputs, for labels such as "asset 12 of 61".

    Each partition of an asset counts as one output, and reused outputs are counted first.
    """

    def __init__(self) -> None:
        self._total = 0
        self._pending: set[OutputKey] = set()
        self._started: dict[OutputKey, int] = {}

    def expect(self, total: int, pending: Iterable[OutputKey]) -> None:
        """Set the total number of outputs in the run, and the outputs that are not finished yet."""
        self._total, self._pending = total, set(pending)

    def finish(self, asset: str, partition: str | None) -> None:
        """Count an output as finished."""
        self._pending.discard((asset, partition))
        self._started.pop((asset, partition), None)

    def describe(self, asset: str, partition: str | None) -> str:
        """Return a label such as "asset 12 of 61" for a starting output, or "" if it is not pending."""
        if (asset, partition) not in self._pending:
            return ""
        number = self._total - len(self._pending) + len(self._started) + 1
        return f"asset {self._started.setdefault((asset, partition), number):,} of {self._total:,}"
