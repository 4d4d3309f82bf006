"""Checks under the names that release 0.1.0 gave them, for alerts and queries that use those.

Each reports the verdicts of the checks that replaced it, so nothing is read twice. Only Dagster has them.
"""

from __future__ import annotations

from collections.abc import Sequence

import dagster as dg

from nextscale.assets.checks import Check, Verdict

_REPLACED: dict[str, dict[str, tuple[str, ...]]] = {
    "t2i/selected": {"selection_holds": ("thresholds_hold", "meanings_differ")},
    "understanding/dialogues": {"limits_hold": ("thresholds_hold",)},
    "edit/size_matched": {"sizes_match": ("thresholds_hold",)},
    "subject/embedded": {"embeddings": ("embeddings_whole",)},
    "subject/candidates": {"similarity_holds": ("thresholds_hold", "pairs_per_picture")},
}
"""By asset and old name, today's checks."""


def old_check_specs(asset: str, key: dg.AssetKey) -> list[dg.AssetCheckSpec]:
    """An asset's checks with old names; `key` is Dagster's for it."""
    return [
        dg.AssetCheckSpec(old, asset=key, description=_deprecated(new), blocking=True)
        for old, new in _REPLACED.get(asset, {}).items()
    ]


def old_check_results(key: str, verdicts: Sequence[tuple[Check, Verdict]]) -> list[dg.AssetCheckResult]:
    """Their results, given the verdicts of today's checks."""
    by_name = {check.name: verdict for check, verdict in verdicts}
    return [
        dg.AssetCheckResult(
            check_name=old,
            passed=all(by_name[name].passed for name in new),
            severity=dg.AssetCheckSeverity.ERROR,
            description=f"{'; '.join(by_name[name].why for name in new)}. {_deprecated(new)}",
            metadata={figure: value for name in new for figure, value in by_name[name].figures.items()},
        )
        for old, new in _REPLACED.get(key, {}).items()
    ]


def _deprecated(new: Sequence[str]) -> str:
    return f"Deprecated: use {' and '.join(new)}, whose result this repeats."
