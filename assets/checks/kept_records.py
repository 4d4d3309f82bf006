"""This module defines the checks that a stage keeps at least one record.

A single empty drop gives a warning. If all drops of a required stage are empty, a blocking check fails.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from nextscale.assets.checks import Check, CheckedAsset, Published, Verdict
from nextscale.assets.checks.advice import advise
from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.outputs.splits import REASONS
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.understanding.settings import WriteSettings
from nextscale.jobs.recipe import Recipe

_MAX_REASONS = 3


def is_derived(asset: CheckedAsset, recipe: Recipe) -> bool:
    """Return whether a stage derives its records from other curated data, instead of from its own source."""
    family = _family(asset)
    return asset.family != family or not _has_source(family, recipe)


def is_needed(asset: CheckedAsset, recipe: Recipe) -> bool:
    """Return whether the project requires a stage to keep at least one record.

    This is true if the stage curates a source. It is also true for a derived stage whose family is in a
    training mixture and has no source of its own. It is false if packing may leave the family out.
    """
    family = _family(asset)
    if recipe.may_leave_out(family):
        return False
    mixed = {portion.family for stage in recipe.stages.values() for portion in stage.portions.values()}
    return not is_derived(asset, recipe) or (family in mixed and not _has_source(family, recipe))


def _family(asset: CheckedAsset) -> str:
    return (asset.inputs[0] if asset.group == "tokens" else asset.key).partition("/")[0]


def _has_source(family: str, recipe: Recipe) -> bool:
    return getattr(recipe.sources, family, None) not in (None, BASE_FAMILY)


def outputs_if_all_empty(output: Published) -> list[Published]:
    """Return an asset's outputs for all drops if they are all finished and empty, or else an empty list."""
    if output.manifest.counts.kept or output.context is None:
        return []
    found = []
    for other in output.context.all_drops():
        if other is None or other.manifest.counts.kept:
            return []
        found.append(other)
    return found[::-1]


def explain_empty(outputs: Sequence[Published]) -> str:
    """Return a message that explains why a stage's outputs kept no record, and suggests a fix.

    The message is empty if an earlier stage passed on no records.
    """
    if not (fed := [output for output in outputs if _received_records(output)]):
        return ""
    counts = sum((output.manifest.counts for output in fed), Counts())
    drops = f" in {len(outputs):,} drops" if len(outputs) > 1 else ""
    if not counts.total:
        return f"there is no record{drops}. {advise(fed[0], None)}"
    reasons = Counter(counts.rejected) + Counter(errored=counts.errored)
    most = ", ".join(f"{reason} {number:,}" for reason, number in reasons.most_common(_MAX_REASONS))
    # Most records are `not_chosen` even when all goes well, so prefer any other reason.
    cause = max(reasons, key=lambda reason: (reason != "not_chosen", reasons[reason]))
    output = max(fed, key=lambda one: one.manifest.counts.rejected.get(cause, one.manifest.counts.errored))
    rows = output.catalogue().select(["source", "status", "reason", "detail"]).to_pylist()
    first = next(row for row in rows if cause in (row["reason"], row["status"]))
    example = f"{first['source']} ({': '.join(filter(None, [first['reason'], first['detail']]))})"
    fix = advise(output, first["reason"])
    none = f"none of its {counts.total:,} records" if counts.total > 1 else "nothing of its only record"
    return printable(f"kept {none}{drops}: {most}; for example {example}. {fix}")


def _received_records(output: Published) -> bool:
    """Return whether a stage received any records, or reads raw data directly."""
    assert output.context is not None
    first = output.context.asset.inputs[0]
    if output.manifest.counts.total or first.startswith("raw/"):
        return True
    return any(read_manifest(folder).counts.kept for folder in output.inputs[first])


def _keeps_records(output: Published) -> Verdict:
    counts, context = output.manifest.counts, output.context
    if counts.kept or context is None:
        return Verdict(True, counts.describe())
    if not is_needed(context.asset, context.recipe):
        return Verdict(True, "nothing is kept, but no training needs this stage")
    why = explain_empty(outputs_if_all_empty(output))
    return Verdict(not why, why or "nothing is kept here, but another drop may keep something")


def _is_switched_off(output: Published) -> bool:
    """Return whether the recipe writes no questions about curated images, because a source has dialogues."""
    own = output.settings
    if output.context is None or not isinstance(own, WriteSettings):
        return False
    is_wanted = own.rewritten or own.knowledge or own.inverted or own.text_rich
    return not is_wanted and _has_source("understanding", output.context.recipe)


def _not_empty(output: Published) -> Verdict:
    counts = output.manifest.counts
    is_left_out = 0 < counts.total == sum(counts.rejected.get(reason, 0) for reason in REASONS.values())
    is_fine = counts.kept or is_left_out or output.context is None or _is_switched_off(output)
    why = "" if is_fine else explain_empty([output])
    return Verdict(not why, why or counts.describe())


KEEPS_RECORDS = Check(
    "keeps_records", "If the project needs this stage, at least one drop keeps a record.", _keeps_records
)
NOT_EMPTY = Check("not_empty", "If records went in, at least one is kept.", _not_empty, blocks=False)
