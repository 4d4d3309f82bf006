"""This module reports renamed checks under their names from release 0.1.0, for existing alerts and queries.

Each old check repeats the verdicts of the checks that replaced it, so no file is read twice. The old checks
exist only in Dagster.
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
"""The names of the current checks that replace each old check, by asset key and old name."""


def old_check_specs(asset: str, key: dg.AssetKey) -> list[dg.AssetCheckSpec]:
    """Return Dagster's specs for an asset's deprecated check names. `key` is the asset's key in Dagster."""
    return [
        dg.AssetCheckSpec(old, asset=key, description=_deprecation_note(new), blocking=True)
        for old, new in _REPLACED.get(asset, {}).items()
    ]


def old_check_results(key: str, verdicts: Sequence[tuple[Check, Verdict]]) -> list[dg.AssetCheckResult]:
    """Return Dagster's results for an asset's deprecated checks, from the verdicts of their replacements."""
    by_name = {check.name: verdict for check, verdict in verdicts}
    return [
        dg.AssetCheckResult(
            check_name=old,
            passed=all(by_name[name].passed for name in new),
            severity=dg.AssetCheckSeverity.ERROR,
            description=f"{'; '.join(by_name[name].why for name in new)}. {_deprecation_note(new)}",
            metadata={figure: value for name in new for figure, value in by_name[name].figures.items()},
        )
        for old, new in _REPLACED.get(key, {}).items()
        if by_name.keys() >= set(new)
    ]


def _deprecation_note(new: Sequence[str]) -> str:
    return f"Deprecated: use {' and '.join(new)}, whose result this repeats."
