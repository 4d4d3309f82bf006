"""Compute a packing's metrics: how full and how balanced its packs are, and how other packers compare."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

import numpy as np

from nextscale.jobs.pack.assign import read_fates, read_summary
from nextscale.jobs.pack.compare import PackerFigures, compare, step_figures
from nextscale.jobs.pack.packers import Limits, lower_bound
from nextscale.jobs.pack.records import FAMILIES, SUMMARY, Records, join, make_salt, shuffle_keys
from nextscale.jobs.pack.steps import Context

SAMPLE_WINDOWS = 64
"""The maximum number of windows (random subsets of the documents) used to estimate the load balance."""
SAMPLE_DOCUMENTS = 200_000
"""The maximum number of documents on which the packers are compared."""


def pack_figures(context: Context, limits: Limits, sample: Records, ranks: int) -> dict[str, Any]:
    """Return a packing's metrics for its manifest: totals over all packs, and the load balance of steps.

    A stage may train with a different number of packs per step without repacking, so the metrics record the
    `ranks` that they assume.

    Args:
        context: the context of a finished plan.
        limits: the limits of a pack.
        sample: the summaries of the packs from which the step metrics are computed.
        ranks: the number of packs per step.
    """
    packs = documents = 0
    tokens = np.zeros(len(FAMILIES), np.int64)
    cost = highest_cost = 0.0
    cap = fewest_tokens = context.max_tokens
    for window in range(context.windows):
        found = read_summary(context, window)
        tokens_of = found["tokens"].astype(np.int64)
        packs += len(found)
        documents += int(found["documents"].sum())
        tokens += tokens_of.sum(0)
        cost += float(found["cost"].sum())
        highest_cost = max(highest_cost, float(found["cost"].max(initial=0)))
        fewest_tokens = min(fewest_tokens, int(tokens_of.sum(1).min(initial=cap)))
    total = int(tokens.sum())
    bound = lower_bound(total, cost, limits)
    shares = zip(FAMILIES, (tokens / total).tolist(), strict=True)
    steps = step_figures(sample["cost"], sample["tokens"].astype(np.int64), ranks)
    return {
        "packs": packs,
        "packs_lower_bound": bound,
        "packs_over_bound": packs / bound,
        "documents": documents,
        "documents_per_pack": documents / packs,
        "tokens": total,
        "max_tokens": cap,
        "cost": cost,
        "token_fill_mean": total / cap / packs,
        "token_fill_min": fewest_tokens / cap,
        "cost_balance": cost / packs / highest_cost,
        "mixture": {family: share for family, share in shares if share},
        "steps": {"packs_per_step": ranks, **asdict(steps)},
        "figures_of_packs": len(sample),
        "windows": context.windows,
        "budget_cost": limits.cost,
        "cost_per_position": context.cost.per_position,
        "cost_per_pair": context.cost.per_pair,
    }


def sample_packs(context: Context) -> Records:
    """Return the cost, document count and tokens per family of a random sample of the training packs.

    The sample is the non-empty packs of the first `SAMPLE_WINDOWS` windows, which are random subsets of the
    documents.
    """
    windows = range(min(context.windows, SAMPLE_WINDOWS))
    return join((read_summary(context, window) for window in windows), SUMMARY)


def compare_packers(context: Context, limits: Limits, ranks: int, seed: int) -> list[PackerFigures]:
    """Run every packer on a random sample of the packed documents, and return each packer's metrics.

    Documents over the compute budget are excluded. If no documents remain, the result is empty.
    """
    found: list[Records] = []
    for window in range(context.windows):
        documents, _, _ = read_fates(context, window)
        found.append(documents[documents["reason"] == 0])
        if sum(map(len, found)) >= SAMPLE_DOCUMENTS:
            break
    packed = np.concatenate(found)
    keys = shuffle_keys(packed["id"], make_salt(seed, "sample"))
    columns = context.cost.columns(packed[np.argsort(keys)[:SAMPLE_DOCUMENTS]])
    within = columns.take(columns.cost <= limits.cost)
    return compare(within, limits, ranks, seed) if len(within) else []


def comparison(figures: Sequence[PackerFigures]) -> dict[str, Any]:
    """Summarise each packer's metrics by packer name, with throughput relative to the paper's packer."""
    paper = next(f for f in figures if f.packer == "fixed_budget").steps.tokens_per_flop
    return {
        f.packer: {
            "packs_over_bound": f.packs / f.lower_bound,
            "token_fill": f.token_fill_mean,
            "balance": f.steps.mean,
            "throughput": f.steps.tokens_per_flop / paper,
        }
        for f in figures
    }
