"""The position of a job within its run, as in "asset 12 of 61"."""

from __future__ import annotations

from collections.abc import Iterable

OutputKey = tuple[str, str | None]
"""An asset's key and a partition."""


class RunPosition:
    """Counts the outputs of a run. Each partition of an asset counts as one, and reused ones come first."""

    def __init__(self) -> None:
        self._total = 0
        self._pending: set[OutputKey] = set()

    def expect(self, total: int, pending: Iterable[OutputKey]) -> None:
        """Set the number of the run's outputs, and those among them that are not finished yet."""
        self._total, self._pending = total, set(pending)

    def finish(self, asset: str, partition: str | None) -> None:
        """Count an output as finished."""
        self._pending.discard((asset, partition))

    def describe(self, asset: str, partition: str | None) -> str:
        """Return the position of an output that is starting, or an empty string if it was not expected."""
        if (asset, partition) not in self._pending:
            return ""
        return f"asset {self._total - len(self._pending) + 1:,} of {self._total:,}"
