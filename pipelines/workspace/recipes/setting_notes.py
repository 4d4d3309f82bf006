"""Describe what a command's settings do besides replacing their own values, and which of them do nothing."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from nextscale.assets.graph import job_assets
from nextscale.infra.families import FAMILY_SPECS
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import Setting, flatten, is_within, overlaps
from nextscale.pipelines.workspace.recipes.previews import preview_recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes, to_json
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import Resolution
from nextscale.pipelines.workspace.recipes.validation import LENGTHS

_MAX_NAMED = 12
"""The number of derived keys that a note names. `nextscale recipe` lists them all."""

_TOKENIZER_TRAINING = tuple(f"tokenizer.{key}" for key in ("preset", "pixel", "joint", "decoder", "losses"))


def describe_settings(resolution: Resolution) -> list[str]:
    """Return a line for each setting of the present command that changes other values, or that is hidden."""
    # The fit's message says if a setting has led to another recipe.
    draft, recipe, lines = resolution.draft.with_layers(choice=None), resolution.recipe, []
    if draft.user_file and not draft.is_named:
        lines.append(f"recipe: {draft.user_file} has changed, and its edits apply")
    for number, setting in enumerate(draft.given):
        if later := next((one for one in draft.given[number + 1 :] if _replaces(one, setting)), None):
            if later.key != setting.key:
                lines.append(f"warning: {setting.key} has no effect, because {later.key} is set after it")
            continue
        without = preview_recipe(replace(draft, given=[one for one in draft.given if one.key != setting.key]))
        changes = list_changes(without.recipe, recipe) if without else {}
        # The run prints the mixture that follows from the sources in a line of its own.
        is_announced = draft.fit_section.mixture and is_within(setting.key, "sources")
        if not is_announced and (derived := [key for key in changes if not overlaps(key, setting.key)]):
            named, others = derived[:_MAX_NAMED], len(derived) - _MAX_NAMED
            more = f" and {others} more (see `nextscale recipe`)" if others > 0 else ""
            lines.append(f"derived: {setting.key} also changes {', '.join(named)}{more}")
        keys = [key for key, value in flatten(setting.value, setting.key) if value is not None]
        lines += [f"warning: {line}" for key in keys for line in _describe_hidden(key, recipe)][:1]
        if changes and setting.key in ("device", "launcher") and _has_earlier_fit(draft):
            lines.append(
                f"recipe: still adapted to the earlier {setting.key}. To adapt it again, add --fit auto"
            )
    return lines


def _has_earlier_fit(draft: Draft) -> bool:
    return bool(draft.fit and draft.known.current and draft.known.current.fit == draft.fit)


def _replaces(later: Setting, earlier: Setting) -> bool:
    """Return whether a setting replaces an earlier one. A stage's lengths replace each other."""
    (stage, _, length), (other_stage, _, other) = later.key.rpartition("."), earlier.key.rpartition(".")
    are_lengths = stage == other_stage and stage.startswith("stages.") and {length, other} <= set(LENGTHS)
    are_set = not any(one.value in (None, "0") for one in (later, earlier))
    return is_within(earlier.key, later.key) or (are_lengths and are_set)


def _describe_hidden(key: str, recipe: Recipe) -> Iterator[str]:
    """Yield the reasons why other values of the recipe keep a key from having its usual effect."""
    section, _, name = key.partition(".")
    yield from _describe_hidden_weights(key, recipe)
    stage, _, inner = name.partition(".")
    is_length = section == "stages" and inner in ("readings.mean", "readings.min_steps", "readings.max_steps")
    if is_length and recipe.stages[stage].has_explicit_length:
        length = next(one for one in LENGTHS if getattr(recipe.stages[stage], one))
        yield f"{key} does not decide the length, because stages.{stage}.{length} is set"
    if key == "seed" and recipe.seeds:
        yield "seed has no effect on the transformer's training, because seeds is set"
    for other, device in (("tokens", recipe.tokens.device), ("inference", recipe.inference.device)):
        if key == "device" and (recipe.device, device) == ("cpu", "cuda"):
            yield f"device is hidden by {other}.device, which is still cuda"
    if (
        section == "replay"
        and name.partition(".")[0] not in ("share", "texts")
        and recipe.replay
        and not recipe.replay.share
    ):
        yield f"{key} has no effect, because replay.share is 0"
    for spec in (spec for spec in FAMILY_SPECS if spec.enabled_by == f"sources.{spec.name}"):
        if is_within(key, f"curation.{spec.name}") and spec.name not in recipe.sources.given():
            yield f"{key} has no effect, because {spec.enabled_by} is not set"


def _describe_hidden_weights(key: str, recipe: Recipe) -> Iterator[str]:
    """Yield the reasons why a key of the tokenizer or the model does not decide its size or its weights."""
    section, _, name = key.partition(".")
    tokenizer, first = recipe.tokenizer, next(iter(recipe.stages), None)
    if tokenizer.is_frozen and any(is_within(key, one) for one in _TOKENIZER_TRAINING):
        frozen = "pretrained" if tokenizer.pretrained else "autoencoder"
        yield f"{key} has no effect on the codes, because tokenizer.{frozen} is set"
    if tokenizer.pretrained and (key == "tokenizer.autoencoder" or is_within(key, "tokenizer.sizes")):
        yield f"{key} has no effect, because tokenizer.pretrained is set"
    if name == "preset" and (sizes := getattr(getattr(recipe, section), "sizes", None)):
        fixed = ", ".join(f"{size} {value}" for size, value in to_json(sizes).items() if value is not None)
        fix = f"For the preset's own sizes, add --set {section}.sizes=null"
        yield from [f"{key} is hidden by {section}.sizes ({fixed}). {fix}"] * bool(fixed)
    if is_within(key, "tokenizer.semantic") and all(
        one.key != "tokenizer/semantic" for one in job_assets(recipe)
    ):
        yield f"{key} has no effect, because neither tokenizer.joint nor curation needs a semantic encoder"
    if key == "model.pretrained" and first and recipe.stages[first].start_from:
        yield f"{key} gives no weights, because stages.{first}.start_from is set"
