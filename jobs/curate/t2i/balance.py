"""The stage t2i/balanced: change the distribution of topics, with a cap on every topic or with quotas.

The cap is the largest number c for which min(n_i, c) <= share * sum_j min(n_j, c) for all topics i. The share
is a fraction of the images that are *kept*, so capping one topic tightens the cap for all. Quotas split a
total by the weights of a target distribution.

Images are never repeated: a topic with fewer images than its quota keeps them all and is reported as short.
The training mixture decides how often an image is seen.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, reject
from nextscale.jobs.curate.quotas import choose, share_out
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.t2i.settings import Balance, BalanceSettings
from nextscale.jobs.curate.t2i.topics import count_subtopics


def run(spec: JobSpec[BalanceSettings], report: Reporter) -> Manifest:
    """Apply a quota to each topic of the drop, and reject the images beyond it as `over_quota`."""
    folder, balance = only_input(spec, "t2i/topics"), spec.settings.balance
    catalogue = kept_rows(read_catalogue(folder))
    topics = catalogue["topic"].to_pylist()
    available = Counter(topics)
    quotas = topic_quotas(available, balance)
    if balance.target is None and available and topic_cap(available, balance.max_share) is None:
        few = f"balance.max_share of {balance.max_share:g} cannot be met with only {len(available)} topic(s)"
        report.log(f"{few}, so no images are removed")
    for topic, quota in quotas.items():
        if available[topic] < quota:
            report.log(f"topic {topic!r} has only {available[topic]} images for a quota of {quota}")
    chosen = choose(catalogue["sample_id"].to_pylist(), topics, quotas, spec.seed)
    details = [
        None if keep else f"{topic}: {available[topic]}, the quota is {quotas.get(topic, 0)}"
        for keep, topic in zip(chosen, topics, strict=True)
    ]
    catalogue = reject(catalogue, [None if keep else "over_quota" for keep in chosen], details)
    kept = Counter(topic for topic, keep in zip(topics, chosen, strict=True) if keep)
    figures = {
        "largest_share": max(kept.values()) / kept.total() if kept else 0.0,
        "quotas": {
            topic: {
                "available": available[topic],
                "quota": quotas.get(topic, 0),
                "kept": kept[topic],
                "short": max(0, quotas.get(topic, 0) - kept[topic]),
            }
            for topic in sorted(available.keys() | quotas.keys())
        },
    }
    figures |= count_subtopics(kept_rows(catalogue))
    return publish_decided(spec, report, catalogue, folder, figures, "images")


def topic_quotas(available: Mapping[str, int], balance: Balance) -> dict[str, int]:
    """Return the maximum number of images that each topic may keep. A topic without an entry keeps none."""
    if balance.target is None:
        cap = topic_cap(available, balance.max_share)
        return {topic: n if cap is None else min(n, cap) for topic, n in sorted(available.items())}
    weights = dict.fromkeys(available, 1.0) if balance.target == "even" else balance.target
    weights = {topic: weight for topic, weight in sorted(weights.items()) if weight > 0}
    total = balance.total
    if total is None:  # Use the largest total that leaves no non-empty topic short.
        whole = sum(weights.values())
        limits = [n * whole / weights[topic] for topic, n in available.items() if n and topic in weights]
        total = math.floor(min(limits, default=0) * (1 + 1e-12))
    return share_out(total, weights)


def topic_cap(available: Mapping[str, int], max_share: float) -> int | None:
    """Find the largest per-topic image count at which no topic exceeds `max_share` of the kept total.

    Returns:
        The cap, or None if no cap is sufficient because there are fewer than 1 / max_share topics.
    """
    low, high = 0, max(available.values(), default=0)
    # The ratio of the kept total to the cap only falls as the cap rises, so the valid caps are an interval.
    while low < high:
        middle = (low + high + 1) // 2
        total = sum(min(n, middle) for n in available.values())
        if middle <= max_share * total * (1 + 1e-12):
            low = middle
        else:
            high = middle - 1
    return low or None
