"""Group the curation stages into flows, whose counts a run's summary and the web UI show.

A *flow* is a chain of stages in which each receives the records that the previous stage kept. All counts of a
flow therefore have one unit. A new flow starts where images become pairs, where records are generated from
another family's documents, and where several flows are combined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Literal

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.families import SOURCE_SPECS, SPECS
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.tally import Tally, tally_stages

Origin = Literal["source", "generated", "combined"]


@dataclass(frozen=True)
class Flow:
    """A chain of curation stages through which the same records pass."""

    family: str
    origin: Origin
    unit: str
    """The plural noun for the flow's records, such as `images`, `pairs` or `clips`."""
    stages: tuple[str, ...]
    """The asset keys of the stages, in order."""

    def tally(self, counts: Mapping[str, Counts]) -> tuple[str, Tally] | None:
        """Return the key of the last stage that has counts, and the tally up to it, or None if none has.

        The tally ends before a stage that received more records than the previous stage kept, because that
        stage's outputs are left from earlier data. Only corrections can add records.

        Args:
            counts: the counts of each stage that has finished outputs, summed over them, by asset key.
        """
        reached: list[str] = []
        for key in self.stages:
            may_grow = not reached or "/corrected" in key
            if key not in counts or (not may_grow and counts[key].total > counts[reached[-1]].kept):
                break
            reached.append(key)
        return (reached[-1], tally_stages([counts[key] for key in reached])) if reached else None


def find_flows(assets: Iterable[JobAsset]) -> list[Flow]:
    """Return the flows that lead to curated documents, given all of a recipe's assets, upstream first.

    Stages that only add scores, such as `t2i/embedded`, are in no flow.
    """
    stages = {asset.key: asset for asset in assets if asset.group.startswith("curation_")}
    needed = {key for key, asset in stages.items() if asset.tokens}
    for key, asset in reversed(stages.items()):
        if key in needed:
            needed.update(asset.records_from or asset.inputs[:1])
    flows: list[Flow] = []
    for key, asset in stages.items():
        if key not in needed:
            continue
        family = key.partition("/")[0]
        for number, flow in enumerate(flows):
            if flow.family == family and flow.stages[-1:] == asset.records_from:
                flows[number] = replace(flow, stages=(*flow.stages, key))
                break
        else:
            unit = SPECS[family].stage_units.get(key) or SOURCE_SPECS[family].unit
            flows.append(Flow(family, _find_origin(asset, family), unit, (key,)))
    families = [flow.family for flow in flows]
    return sorted(flows, key=lambda flow: (families.index(flow.family), flow.origin != "source"))


def _find_origin(first: JobAsset, family: str) -> Origin:
    """Return where the records of a flow come from, given the flow's first stage."""
    if len(first.records_from) > 1:
        return "combined"
    return "source" if first.inputs[0].startswith(("raw/", f"{family}/")) else "generated"


def describe_forgotten(home: str) -> str:
    """Return a sentence with the number of documents on the home's takedown list, or "" if it is empty.

    Raises:
        UserError: the list is damaged.
    """
    families = Counter(one.family for one in read_forgotten(home).values())
    numbers = ", ".join(f"{family} {number:,}" for family, number in sorted(families.items()))
    return numbers and f"documents forgotten, and left out of training even if counted as kept: {numbers}"
