"""The stage edit/subsets: decide which subsets of the source have too many bad edits (paper 5.3.1).

The decision covers all drops, because a single drop may hold a subset's worst part. Bad edits count against a
subset, and so do edits whose image did not change at all. Edits that were rejected for other reasons are
ignored. Only the names of rejected subsets are published, so a new drop that adds no name changes nothing
downstream.
"""

from __future__ import annotations

import math
from collections import Counter

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, rejected_before
from nextscale.jobs.curate.edit.changes import COLUMNS, explain_excess_change
from nextscale.jobs.curate.edit.measured import MEASURED
from nextscale.jobs.curate.edit.settings import EditSubsetSettings
from nextscale.jobs.curate.edit.show import show_audit

DROPPED = "data/dropped.parquet"

_MAX_REPORTED_SUBSETS = 200
_NORMAL_95 = 1.959964


def run(spec: JobSpec[EditSubsetSettings], report: Reporter) -> Manifest:
    """Count the bad edits of each subset, and publish the list of subsets that are rejected as a whole."""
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
    for subset, share in list(shares.items())[:_MAX_REPORTED_SUBSETS]:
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
    """Return the 95% Wilson score interval of the fraction `bad / judged` (Wilson, 1927)."""
    share, z = bad / judged, _NORMAL_95
    centre = share + z * z / (2 * judged)
    reach = z * math.sqrt(share * (1 - share) / judged + z * z / (4 * judged**2))
    scale = 1 + z * z / judged
    return max(0.0, (centre - reach) / scale), min(1.0, (centre + reach) / scale)


def why_bad(judged: pa.Table, min_score: int, max_changed: float | None) -> list[str | None]:
    """Return, for each edit, a text that explains why it is bad, or None if it is good.

    An edit is bad if its judge says that it does not follow its instruction, or scores it too low. An edit
    that was judged without a model or a ground truth is also bad if it changes more than its task allows.

    Args:
        judged: the kept rows of edit/judged.
        min_score: the lowest score of a good edit.
        max_changed: the fraction of visibly changed pixels above which a local edit is bad. It is None if a
            model judged the edits, because the model saw the images.
    """
    found: list[str | None] = []
    measures = [name for name in COLUMNS if name in judged.column_names]
    for row in judged.select(["task", "judge", "follows", "score", "verdict", *measures]).to_pylist():
        if not row["follows"] or row["score"] < min_score:
            found.append(f"{row['score']} of 10: {row['verdict']}")
        elif max_changed is not None and row["judge"] == MEASURED:
            found.append(explain_excess_change(row, max_changed))
        else:
            found.append(None)
    return found
