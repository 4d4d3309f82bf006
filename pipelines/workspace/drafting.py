"""The recipe that a command should use: a file, a shipped one or the home's, with the user's overrides."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path

from nextscale.assets.home.history.text_tokenizers import was_trained
from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.plugins.trust import trust
from nextscale.infra.settings import resolve_home
from nextscale.jobs.fingerprints.places import is_own_path, map_places
from nextscale.jobs.recipe import Recipe, read_recipe
from nextscale.jobs.sources.settings import _has_messages
from nextscale.pipelines.workspace.home import Workspace, _find_stored, resume
from nextscale.pipelines.workspace.resolve import choose_model, is_stored_model

SHIPPED = Path(__file__).parents[1] / "recipes"


def shipped_recipes() -> Iterator[str]:
    """Names of the recipes that come with the package."""
    return (path.stem for path in sorted(SHIPPED.glob("*.yaml")))


def draft(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """A home with a recipe that is not stored in it yet: its sources may not exist.

    Args:
        home: a folder or `s3://bucket/prefix`; default: NEXTSCALE_HOME, else ./.nextscale.
        recipe: a YAML file, or the name of a shipped recipe; default: the home's own.
        overrides: `dotted.key=value` settings that override the file.

    Raises:
        UserError: the recipe cannot be read or is invalid.
    """
    names = list(shipped_recipes())
    stored = _find_stored(resolve_home(home))
    if recipe is None:
        path = resume(home).recipe_path
    elif recipe in names:  # even if there is a file of the same name
        path = str(_shipped(recipe, stored))
        overrides = [*_as_begun(recipe, stored), *(overrides or [])]
    elif os.path.isfile(recipe):
        path = recipe
    else:
        fix = f"Use a YAML file, or the name of a shipped recipe: {', '.join(names)}"
        raise UserError("no such recipe", recipe, fix)
    model = read_recipe(path, overrides, stored.recipe.format if stored else None, resolve_home(home))
    if recipe is not None:
        trust(model)
    model = _with_text_as_trained(model, resolve_home(home))
    model = _with_reports_as_begun(model, stored)

    def anchored(one: Recipe) -> Recipe:
        # Dagster runs in another folder, where relative paths would not match.
        one = map_places(one, storage.absolute, _absolute_weights)
        return _with_stored_starts(one, stored) if stored else one

    model = anchored(model)
    if model.variants:
        from nextscale.pipelines.workspace.variants import runs_of, with_checked_variants

        model = with_checked_variants(model, path, resolve_home(home), anchored)
        if recipe is not None:
            trust([run.recipe for run in runs_of(model, resolve_home(home))])
    return Workspace(resolve_home(home), model)


def _absolute_weights(name: str) -> str:
    return storage.absolute(name) if is_own_path(name) else name


def _with_stored_starts(recipe: Recipe, workspace: Workspace) -> Recipe:
    """The recipe with folders where a `start_from` names a model of the home, or `<model>@<step>`.

    Raises:
        UserError: the home has no such model or checkpoint.
    """

    def resolved(start: str | None) -> str | None:
        name, _, step = (start or "").partition("@")
        is_path = storage.is_absolute(name) or os.path.exists(name)
        if (is_path and not step) or not is_stored_model(workspace.home, name):
            return start
        model = choose_model(workspace, name, None, step=step or None)
        if step:
            return model.weights
        # A local folder counts by its content, and that of a training still gains files.
        return model.place.folder if storage.is_remote(workspace.home) else f"{model.place.folder}/model"

    stages = {
        name: stage.model_copy(update={"start_from": resolved(stage.start_from)})
        for name, stage in recipe.stages.items()
    }
    rl = recipe.reinforcement
    rl = rl.model_copy(update={"start_from": resolved(rl.start_from)}) if rl else None
    return recipe.model_copy(update={"stages": stages, "reinforcement": rl})


def _with_text_as_trained(recipe: Recipe, home: str) -> Recipe:
    """Until 0.2.0, shipped recipes gave every pretrained model the built-in text tokenizer. Keep a home's."""
    model = recipe.model
    if model.pretrained is None or "text_tokenizer" in model.model_fields_set:
        return recipe
    before = recipe.model_copy(update={"model": model.model_copy(update={"text_tokenizer": "builtin"})})
    return before if was_trained(home, before) and not was_trained(home, recipe) else recipe


def _with_reports_as_begun(recipe: Recipe, stored: Workspace | None) -> Recipe:
    """A finished home stays finished: if it has run a recipe without metrics or data cards, it gets them
    only by asking."""
    if stored is None or stored.recipe.name != recipe.name:
        return recipe
    before = {key: getattr(stored.recipe, key) for key in {"metrics", "data_cards"} - recipe.model_fields_set}
    return recipe.model_copy(update={key: value for key, value in before.items() if not value})


def _shipped(name: str, stored: Workspace | None) -> Path:
    """A shipped recipe; for a home that an earlier release began with it, the recipe of that release."""
    if stored and stored.recipe.name == name:
        earlier = SHIPPED / f"format-{stored.recipe.format}" / f"{name}.yaml"
        if earlier.exists():
            return earlier
        if name == "paper-7b" and not _is_todays_paper(stored.recipe):
            return SHIPPED / "0.1.1" / f"{name}.yaml"
    return SHIPPED / f"{name}.yaml"


def _is_todays_paper(recipe: Recipe) -> bool:
    """Whether it has something of today's `paper-7b` that no recipe could have before 0.2.0."""
    t2i = recipe.curation.t2i
    return (
        _has_messages(recipe.sources.text)
        or t2i.topics._has_subtopics
        # So that a home with safety filters never falls back to a recipe without them.
        or recipe.curation.redact is not None
        or any(score._is_builtin for score in t2i.scores.values())
    )


_CHANGED_IN_PAPER = (
    "curation.t2i.across_drops",
    "curation.t2i.similar_across_drops",
    "curation.t2i.selection.min_similarity",
    "tokens.only_used",
)
"""Keys to which `paper-7b` gives other values since 0.2.0. A home keeps its own, whatever they are."""

_WATERMARKED = {"one-node": ("t2i",), "paper-7b": ("t2i", "edit", "subject", "video", "understanding")}
"""The families whose watermark limit was 0.5 before 0.3.0."""


def _as_begun(name: str, stored: Workspace | None) -> list[str]:
    """Overrides that undo what a shipped recipe has gained within its format since a home began with it."""
    if stored is None or stored.recipe.name != name or name not in ("folder", *_WATERMARKED):
        return []
    if name != "folder":
        keys = _CHANGED_IN_PAPER if name == "paper-7b" else ()
        own = [f"{key}={json.dumps(attrgetter(key)(stored.recipe))}" for key in keys]
        for family in _WATERMARKED[name]:
            score = getattr(getattr(stored.recipe.curation, family), "scores", {}).get("watermark")
            own += [f"curation.{family}.scores.watermark.max=0.5"] * bool(score and score.max == 0.5)
        return own
    curation, overrides = stored.recipe.curation, []
    # Before 0.2.0, `folder` had no section for videos; today's crops bars and has no classes.
    if stored.recipe.sources.video is not None and curation.video.classes and not curation.video.crop_bars:
        overrides.append("curation.video={}")
    if curation.subject.min_similarity == 0.3:  # today's is `auto`, which differs for a published encoder
        overrides.append("curation.subject.min_similarity=0.3")
    return overrides


def begin(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """Make a recipe the current one of a home; arguments and errors are those of `draft`."""
    workspace = draft(home, recipe, overrides)
    workspace.keep_recipe()
    return workspace
