"""edit/subsets: decide over all drops which subsets to reject, as one drop may hold a subset's worst part.

Bad edits count against a subset, and so do those whose picture did not change at all (paper 5.3.1); edits
rejected for other reasons say nothing about it. Only the names of rejected subsets are published, so a new
drop that adds none changes nothing downstream.
"""

from __future__ import annotations

import math
from collections import Counter

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.catalogue import Counts
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, rejected_before
from nextscale.jobs.curate.edit.measured import MEASURED
from nextscale.jobs.curate.edit.settings import TASKS, EditSubsetSettings
from nextscale.jobs.curate.edit.show import show_audit

DROPPED = "data/dropped.parquet"

_SHOWN = 200
_NORMAL_95 = 1.959964


def run(spec: JobSpec[EditSubsetSettings], report: Reporter) -> Manifest:
    """Count the bad edits of each subset; publish the list of rejected subsets."""
    settings = spec.settings
    judged: Counter[str] = Counter()
    bad: Counter[str] = Counter()
    for folder in spec.inputs["edit/judged"]:
        kept, earlier = kept_rows(read_catalogue(folder)), rejected_before(folder)
        subsets = kept["subset"].to_pylist()
        unchanged = earlier.filter(pc.equal(earlier["reason"], "unchanged"))["subset"].to_pylist()
        wrong = why_bad(kept, settings.min_score, settings.max_changed)
        judged.update([*subsets, *unchanged])
        bad.update([*(one for one, why in zip(subsets, wrong, strict=True) if why), *unchanged])
    every = {subset: bad[subset] / number for subset, number in judged.items()}
    shares = dict(sorted(every.items(), key=lambda one: (-one[1], one[0])))  # worst first
    dropped = sorted(
        subset
        for subset, share in shares.items()
        if judged[subset] >= settings.min_judged and share > settings.max_bad
    )
    output = Output(spec.output)
    entry = output.publish_table(DROPPED, pa.table({"subset": pa.array(dropped, pa.string())}))
    show_audit(output, report, shares, settings.max_bad)
    audit = []
    for subset, share in list(shares.items())[:_SHOWN]:
        low, high = wilson(bad[subset], judged[subset])
        row = {
            "subset": subset,
            "judged": judged[subset],
            "bad": bad[subset],
            "share": round(share, 4),
            "low": round(low, 4),
            "high": round(high, 4),
            "dropped": subset in dropped,
        }
        audit.append(row)
    figures = {"subsets": len(shares), "dropped": len(dropped), "audit": audit}
    return commit(spec, [entry], Counts(), figures)


def wilson(bad: int, judged: int) -> tuple[float, float]:
    """The 95% Wilson score interval of a share (Wilson, 1927)."""
    share, z = bad / judged, _NORMAL_95
    centre = share + z * z / (2 * judged)
    reach = z * math.sqrt(share * (1 - share) / judged + z * z / (4 * judged**2))
    scale = 1 + z * z / judged
    return max(0.0, (centre - reach) / scale), min(1.0, (centre + reach) / scale)


def why_bad(judged: pa.Table, min_score: int, max_changed: float | None) -> list[str | None]:
    """Say in words why each edit is bad; None for a good one.

    An edit is bad if its judge says that it does not follow its instruction, or scores it too low. Without a
    model or a known truth to judge it, a local edit is also bad if almost everything changed.

    Args:
        judged: kept rows of edit/judged.
        min_score: the lowest score of a good edit.
        max_changed: share of visibly changed pixels above which a local edit is bad; None if a model judged,
            as it saw the pictures.
    """
    found: list[str | None] = []
    for row in judged.select(["task", "judge", "changed", "follows", "score", "verdict"]).to_pylist():
        unseen = max_changed is not None and row["judge"] == MEASURED
        if not row["follows"] or row["score"] < min_score:
            found.append(f"{row['score']} of 10: {row['verdict']}")
        elif unseen and TASKS.get(row["task"]) == "local" and row["changed"] > max_changed:
            share = f"{row['changed']:.0%} of the pixels have changed"
            found.append(f"{share}, and {row['task']} is a local edit")
        else:
            found.append(None)
    return found
