"""Choose between two recipes for a file with `fit.choose`: continue a base model, or train from scratch.

The data decides once, and the home keeps that decision. The user's settings decide again with every command,
because a setting that the base model cannot follow needs the other recipe.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from nextscale.assets.home.history.layers import Choice, RecipeFile
from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, TEXT_ONLY
from nextscale.jobs.common.recipe.merge import get_value
from nextscale.pipelines.workspace.recipes.fit_choice import count_records, resolve_provisionally
from nextscale.pipelines.workspace.recipes.fit_finetune import adapt_to_sources_and_model
from nextscale.pipelines.workspace.recipes.fit_machines import find_machines
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_MODEL = "model.pretrained"


def open_choice(draft: Draft, read_shipped: Callable[[str], RecipeFile | None]) -> Draft:
    """Replace a draft's file that has `fit.choose` by the recipe that trains from scratch.

    `choose_recipe` may then change to the other recipe. A draft of any other file is returned unchanged.

    Args:
        read_shipped: a function that returns a shipped recipe's file by its name, or None if there is none.

    Raises:
        UserError: the file has further keys, or names a recipe that is not shipped.
    """
    if get_value(draft.written, "fit.choose") is None:
        return draft
    section = draft.fit_section.choose
    assert section is not None
    if others := sorted({*draft.written, *draft.written["fit"]} - {"format", "name", "fit", "choose"}):
        fix = f"Use --set, or edit a copy of {section.base}.yaml or {section.scratch}.yaml"
        raise UserError(f"a file with fit.choose cannot set {others[0]}", draft.locate("fit.choose"), fix)
    files = {}
    for name in (section.base, section.scratch):
        if (file := draft.known.shipped.get(name) or read_shipped(name)) is None:
            raise UserError(f"no recipe {name!r} is shipped", draft.locate("fit.choose"), "Check the name")
        files[name] = file
    choice = draft.known.choices.get(draft.fit_key) or Choice(key=draft.fit_key, section=section)
    opened = draft.with_known(shipped=draft.known.shipped | files)
    return replace(opened.with_layers(file=files[section.scratch], choice=choice), is_own_file=False)


def choose_recipe(draft: Draft, asked: str | None, has_gpu: bool | None, gpus: int | None) -> Draft:
    """Choose a draft's recipe from its data and settings, and return the draft with that recipe.

    Args:
        asked: the value of `--fit`, which makes the choice again. None keeps a stored choice.
        has_gpu: whether to assume a GPU. None inspects the machines.
        gpus: the number of GPUs to assume. None inspects the machines.

    Raises:
        UserError: the recipe is invalid.
    """
    if (choice := draft.layers.choice) is None:
        return draft
    base, scratch = (_with_recipe(draft, name) for name in (choice.section.base, choice.section.scratch))
    if asked:
        choice = Choice(key=choice.key, section=choice.section, size=asked if asked != "auto" else None)
    if choice.continues is None and not base.find_changed(choice.section.assumes):
        continues, reason = _decide(base, choice, has_gpu, gpus)
        choice = choice.model_copy(update={"continues": continues, "reason": reason})
    decided = draft.with_layers(choice=choice).with_known(choices=draft.known.choices | {choice.key: choice})
    chosen = follow_settings(decided)
    if asked:  # The other recipe's fit is for the machines and the size of an earlier command.
        stale = {base.fit_key, scratch.fit_key} - {chosen.fit_key}
        chosen = chosen.with_known(
            fits={key: one for key, one in chosen.known.fits.items() if key not in stale}
        )
    return chosen


def follow_settings(draft: Draft) -> Draft:
    """Give a draft the recipe for its settings and its stored decision, without looking at the data."""
    name, _ = _find_recipe(draft)
    chosen = _with_recipe(draft, name) if name else draft
    return draft if chosen is draft else adapt_to_sources_and_model(chosen)


def describe_choice(draft: Draft) -> list[str]:
    """Return the lines that say which recipe runs and why, or no lines for a recipe without `fit.choose`."""
    name, reason = _find_recipe(draft)
    if not (name and (choice := draft.layers.choice)):
        return []
    base = _with_recipe(draft, choice.section.base)
    model, lines = get_value(base.written, _MODEL), [f"fit: runs the recipe {name}, since {reason}"]
    if name == choice.section.base:
        return [*lines, f"fit: continues the model {model}. To train from scratch: --set {_MODEL}=null"]
    if _can_continue(base, choice) and not base.find_changed(choice.section.assumes):
        lines[0] += f". To continue the model {model} instead: --set {_MODEL}={model}"
    return lines


def _find_recipe(draft: Draft) -> tuple[str | None, str]:
    """Return the name of the recipe that a draft should have and the reason, or None if that is undecided."""
    if (choice := draft.layers.choice) is None:
        return None, ""
    section = choice.section
    base = _with_recipe(draft, section.base)
    if key := base.find_changed(section.assumes):
        return section.scratch, f"you changed {key}, which the base model cannot follow"
    if not choice.continues and _is_set(draft, _MODEL) and _can_continue(base, choice):
        return section.base, f"you set {_MODEL}"
    if choice.continues is None:
        return None, ""
    return section.base if choice.continues else section.scratch, choice.reason


def _is_set(draft: Draft, key: str) -> bool:
    return any(one.key == key for one in (*draft.layers.settings, *draft.given))


def _with_recipe(draft: Draft, name: str) -> Draft:
    """Return the draft with another shipped file, and with the home's fit for that file if it has one."""
    file = draft.known.shipped[name]
    if file.text == draft.layers.file.text:
        return draft
    other = draft.with_layers(file=file, fit=None, adaptations={})
    return other.with_fit(fit) if (fit := other.known.fits.get(other.fit_key)) else other


def _can_continue(base: Draft, choice: Choice) -> bool:
    """Return whether the base model suits the size that `--fit` has named, and the kinds of data."""
    return _has_images(base) and choice.size in (None, *map(str, base.fit_section.pixels))


def _has_images(draft: Draft) -> bool:
    given = {family for family in FAMILIES if get_value(draft.unfitted.values, f"sources.{family}")}
    return not given <= set(TEXT_ONLY)


def _decide(base: Draft, choice: Choice, has_gpu: bool | None, gpus: int | None) -> tuple[bool, str]:
    """Return whether to continue the base model, and the reason as a clause that follows "since"."""
    if not _has_images(base):
        return False, "no source has images"
    if not _can_continue(base, choice):
        return False, f"you asked for --fit {choice.size}"
    recipe, least = resolve_provisionally(adapt_to_sources_and_model(base)), choice.section.scratch_from
    if not recipe.runs_on_cluster and find_machines(recipe, has_gpu, gpus).device == "cpu":
        return True, "one machine without a GPU trains on too little data for a new model"
    if not (records := count_records(recipe)):
        return True, "the number of records is not known (see the key `expected`)"
    verdict = "are enough" if records >= least else "are too few"
    return records < least, f"about {records:,.0f} records {verdict} for a new model, which needs {least:,}"
