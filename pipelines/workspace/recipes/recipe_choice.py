"""Choose between two recipes for a file with `fit.choose`: continue a base model, or train from scratch.

The data decides once, and the home keeps that decision. The user's settings decide again with every command,
because a setting that the base model cannot follow needs the other recipe.
"""

from __future__ import annotations

from nextscale.jobs.recipe.exported_model import PRETRAINED
from nextscale.jobs.recipe.merge import get_value
from nextscale.pipelines.workspace.recipes.facts import Facts
from nextscale.pipelines.workspace.recipes.fit_rules import has_images
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft


def list_candidates(draft: Draft) -> list[Draft]:
    """Return the draft with each file that it may run: the base's, and then the one for a new model."""
    if (choice := draft.layers.choice) is None:
        return [draft]
    files = (draft.known.shipped[name] for name in (choice.section.base, choice.section.scratch))
    return [draft.with_layers(file=file, adaptations={}) for file in files]


def choose_recipe(draft: Draft, facts: Facts) -> Draft:
    """Return a draft with the file that suits its data and settings. It is unchanged if facts are missing."""
    if (choice := draft.layers.choice) is None:
        return draft
    if is_undecided(draft) and (decision := _decide(list_candidates(draft)[0], facts)):
        draft = draft.with_layers(choice=choice.model_copy(update=decision))
    base, scratch = list_candidates(draft)
    continues, _ = _follow_settings(base)
    return draft if continues is None else base if continues else scratch


def is_undecided(draft: Draft) -> bool:
    """Return whether the data has yet to choose a draft's recipe."""
    if (choice := draft.layers.choice) is None or choice.continues is not None:
        return False
    return not list_candidates(draft)[0].find_changed(choice.section.assumes)


def describe_choice(draft: Draft) -> list[str]:
    """Return a line that says which model the run starts from and why, or none without `fit.choose`."""
    if (choice := draft.layers.choice) is None:
        return []
    base, section = list_candidates(draft)[0], choice.section
    model, (continues, reason) = get_value(base.written, PRETRAINED), _follow_settings(base)
    if continues:
        return [f"model: continues {model}, since {reason}. To train from scratch: --set {PRETRAINED}=null"]
    line = f"model: trained from scratch, since {reason}"
    if _can_continue(base) and not base.find_changed(section.assumes):
        line += f". To continue the model {model} instead: --set {PRETRAINED}={model}"
    return [line]


def _follow_settings(base: Draft) -> tuple[bool | None, str]:
    """Return whether to continue the base model and why, or None if the data has yet to decide."""
    choice = base.layers.choice
    assert choice is not None
    if key := base.find_changed(choice.section.assumes):
        return False, f"you changed {key}, which the base model cannot follow"
    if choice.continues is False and _can_continue(base) and PRETRAINED in base.unfitted.keys:
        return True, f"you set {PRETRAINED}"
    return choice.continues, choice.reason


def _can_continue(base: Draft) -> bool:
    """Return whether the base model suits the size that `--fit` has named, and the kinds of data."""
    size = base.layers.choice and base.layers.choice.size
    return has_images(base) and size in (None, *map(str, base.fit_section.pixels))


def _decide(base: Draft, facts: Facts) -> dict[str, bool | str] | None:
    """Return the `continues` and the `reason` of a choice, or None if that needs facts that are missing."""
    choice = base.layers.choice
    assert choice is not None
    least, records = choice.section.scratch_from, facts.records
    if not _can_continue(base):
        reason = f"you asked for --fit {choice.size}" if has_images(base) else "no source has images"
        return {"continues": False, "reason": reason}
    if facts.machines is None:
        return None
    if facts.machines.is_one_cpu:
        reason = "one machine without a GPU trains on too little data for a new model"
    elif not records:
        reason = "the number of records is not known (see the key `expected`)"
    else:
        verdict = "are enough" if records >= least else "are too few"
        reason = f"about {records:,.0f} records {verdict} for a new model, which needs {least:,}"
    return {"continues": facts.machines.is_one_cpu or records < least, "reason": reason}
