"""What `run` and `plan` say about the checks that only warn."""

from __future__ import annotations

from collections import defaultdict

from nextscale.assets.compat.legacy_outputs import can_be_checked
from nextscale.assets.home.checked_output import published
from nextscale.assets.home.locate import Place, describe
from nextscale.assets.home.project import Project


class Warnings:
    """Collects the warnings of outputs. They are not stored, as they depend on levels and mixtures."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._found = defaultdict[tuple[str, str], list[str]](list)

    def check(self, place: Place) -> list[str]:
        """A line for each warning about an output."""
        if place.manifest is None or not can_be_checked(place):
            return []
        output, lines = published(place, place.manifest, self._project), []
        for check in place.asset.checks:
            if not check.blocks and not (verdict := check.run(output)).passed:
                lines.append(f"{describe(place.asset.key, place.partition)}: {verdict.why}")
                self._found[place.asset.key, check.name].append(lines[-1])
        return lines

    def summary(self) -> list[str]:
        """The first line of each asset and check, with the number of the others."""
        return [
            first + (f" (and {len(others):,} more partitions)" if others else "")
            for first, *others in self._found.values()
        ]
