"""Run the non-blocking data quality checks, and collect their warnings for `run` and `plan`."""

from __future__ import annotations

from collections import defaultdict

from nextscale.assets.home.checked_output import build_checked_output
from nextscale.assets.home.locate import Place, describe
from nextscale.assets.home.project import Project


class Warnings:
    """A collector that runs the non-blocking checks of outputs and keeps their warnings.

    Warnings are not stored with an output, because they depend on the recipe's current levels and mixtures.
    """

    def __init__(self, project: Project) -> None:
        self._project = project
        self._found = defaultdict[tuple[str, str], list[str]](list)

    def check(self, place: Place) -> list[str]:
        """Run the non-blocking checks of a finished output, and return one line for each that fails."""
        if place.manifest is None or place.is_adopted:
            return []
        output, lines = build_checked_output(place, place.manifest, self._project), []
        for check in place.asset.checks:
            if not check.blocks and not (verdict := check.run(output)).passed:
                lines.append(f"{describe(place.asset.key, place.partition)}: {verdict.why}")
                self._found[place.asset.key, check.name].append(lines[-1])
        return lines

    def summary(self) -> list[str]:
        """Return one warning per asset and failed check, with the number of other partitions affected."""
        return [
            first + (f" (and {len(others):,} more partitions)" if others else "")
            for first, *others in self._found.values()
        ]
