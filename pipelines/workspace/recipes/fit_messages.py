"""Describe a recipe's fit and its mixture to the user."""

from __future__ import annotations

from collections.abc import Iterator

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.hardware.precision import advise_fp32, cpu_has_bf16
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.fit_section import FitConditions, RecipeNeeds
from nextscale.jobs.recipe.merge import overlaps
from nextscale.pipelines.workspace.recipes.fit_rules import has_size, list_video_rules
from nextscale.pipelines.workspace.recipes.recipe_choice import describe_choice
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.resolving import Resolution


def describe_fit(resolution: Resolution) -> str:
    """Return the message that says what a recipe was fitted to and why, or "" if it has no fit."""
    draft, recipe, machines = resolution.draft, resolution.recipe, resolution.facts.machines
    if machines and machines.problem:
        return "recipe: provisional, because the cluster's machines are not known. A run would not start"
    fit, section = draft.fit, draft.fit_section
    if fit is None or not (section.pixels or fit.parts):
        is_frozen = draft.layers.file.is_frozen
        return (
            f"recipe: this home keeps {recipe.name} as it last ran, with the settings of that run" * is_frozen
        )
    if fit.parts and (key := draft.find_changed(section.assumes)):
        return f"recipe: not adapted to your machine and data, since you set {key}. To undo it: --unset {key}"
    if not section.pixels:
        # Rules without conditions are a part of the recipe, and say nothing about the machine or the data.
        if all(one.when == FitConditions() for one in section.rules.values()):
            return ""
        return "\n".join(
            [
                f"recipe: adapted, since {fit.reason}. To change it: --fit auto or off",
                *_describe_growth(draft, fit),
            ]
        )
    size = f"{fit.pixels} pixels" if fit.pixels else "as in the recipe"
    size += ", but you have changed the level" if fit.pixels and not has_size(recipe, fit.pixels) else ""
    options = f"--fit {', '.join(map(str, section.pixels))}, auto or off"
    lines = [*describe_choice(draft), f"image size: {size}; {fit.reason}. To change it: {options}"]
    lines += [*_describe_growth(draft, fit), *_describe_values(draft, recipe)]
    if section.needs:
        lines += _describe_needs(section.needs, fit, resolution)
    elif not recipe.tokenizer.is_frozen:
        lines.append("for photographs, --recipe photos gives far better images")
    return "\n".join(lines)


def describe_mixture(resolution: Resolution) -> list[str]:
    """Return lines with the last stage's families, and with what a recipe without `t2i` omits.

    The shares of the tokens are named only if they are known before the data is packed.
    """
    draft, recipe = resolution.draft, resolution.recipe
    if not (draft.fit_section.mixture and recipe.stages):
        return []
    name, stage = list(recipe.stages.items())[-1]
    total = sum(stage.mixture.values())
    shares = ", ".join(f"{stage.mixture[one] / total:.0%} {one}" for one in stage.portions)
    if stage.readings and stage.readings.rebalance and len(stage.portions) > 1:
        shares = f"{', '.join(stage.portions)}, in shares that also follow the amount of each family's data"
    lines = [f"mixture: {shares}. To change a weight: --set stages.{name}.mixture.FAMILY=NUMBER"]
    if texts := recipe.replay_texts:
        lines.append(
            f"mixture: there is no sources.text, so {texts.share:.0%} of the tokens are texts that the "
            "language model writes itself. To change it: --set replay.texts.share=NUMBER"
        )
    if "reinforcement" in draft.written and recipe.sources.t2i is None and recipe.reinforcement is None:
        lines.append(
            "GRPO: left out, since its prompts are captions. To add it: --set sources.t2i.uri=FOLDER"
        )
    return lines


def _describe_values(draft: Draft, recipe: Recipe) -> Iterator[str]:
    """Yield a line for each value of the fit that may surprise the user."""
    fitted = {key: one for values in draft.parts.values() for key, one in values.items()}
    if keys := [key for key in recipe.list_bf16_keys() if key in fitted and cpu_has_bf16()]:
        yield f"precision: bf16, since the CPU has instructions for it. To change it: {advise_fp32(keys)}"
    lacks_raft = draft.parts.keys() & list_video_rules(draft)
    if lacks_raft and recipe.sources.video and recipe.curation.video.flow.kind == "dis":
        yield (
            "videos: RAFT's weights cannot be downloaded, so DIS measures the motion in videos. "
            "To use a file: --set curation.video.flow.weights=FILE"
        )


def _describe_needs(needs: RecipeNeeds, fit: Fit, resolution: Resolution) -> Iterator[str]:
    """Yield a line for each model that the user has not named, and warn of too little data or compute."""
    recipe, records = resolution.recipe, resolution.facts.records
    models = {
        "language model": ("model.pretrained", recipe.model.pretrained),
        "captioner": ("vlm.model", getattr(recipe.vlm, "model", None)),
    }
    for role, (key, name) in models.items():
        if name and not any(overlaps(key, one.key) for one in resolution.draft.settings):
            yield f"{role}: {name}. To change it: --set {key}=NAME"
    lacks = [f"about {records:,.0f} records"] if 0 < records < needs.min_records else []
    lacks += [] if fit.gpus or recipe.device == "cuda" else ["no GPU"]
    if lacks:
        yield (
            f"warning: {recipe.name} needs a GPU and about {needs.min_records:,} records, but you have "
            f"{' and '.join(lacks)}. The run will work, but its images will be poor. {needs.instead}"
        )


def _describe_growth(draft: Draft, fit: Fit) -> Iterator[str]:
    """Yield a line if batches had to grow for the GPUs."""
    grown = [
        f"{key.rpartition('.')[0]} {factor:.3g}x"
        for key, factor in fit.growth.items()
        if key in draft.merged.keys and not draft.find_changed([key])
    ]
    if grown:
        yield (
            f"batches: larger than on one GPU, so that every GPU has work: {', '.join(grown)}. "
            "You may want to raise their learning rates"
        )
