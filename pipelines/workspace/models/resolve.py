"""Resolve a model's name to the model, for the commands, the web UI and the inference server.

This module accepts the names that `jobs/common/models/resolve.py` knows, and also the models stored in a
home, from any recipe.

A stored model is named by its folder, or as `<stage>/<fingerprint>`, where the first six digits are enough,
or by the name that a user gave it (`labels.py`).
To name a checkpoint, append `@500`, `@400+500` or `@best` to that name or to the name of a stage.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.jobs.common.models.resolve import Description
from nextscale.model.exports.resolve import Export, require_export
from nextscale.model.exports.shipped_models import DEFAULT_MODEL, find_shipped, shipped_models
from nextscale.model.inference.settings import Trained
from nextscale.pipelines.workspace.models.labels import find_named_run

if TYPE_CHECKING:
    from nextscale.assets.home.history.stored import StoredOutput
    from nextscale.pipelines.workspace.home import Workspace
    from nextscale.pipelines.workspace.models.stored_model import StoredModel

_ID = re.compile(r"(?:(?P<home>.*/)?checkpoints/|training/)?(?P<stage>[^/]+)/(?P<digits>[0-9a-f]{6,16})/?")


def find_model(
    name: str | None, home: str | None = None, stage: str | None = None, step: str | None = None
) -> Description:
    """Find the shipped, exported or stored model with a name. Without a name, find the home's current model.

    `name` may also be the path of a home. If nothing is specified and the default home has no model, return
    the default shipped model.

    Raises:
        UserError: there is no such model.
    """
    if name is not None and home is None and _is_home(name):
        name, home = None, name
    chosen = {"--home": home, "--stage": stage, "--step": step}
    options = [option for option, value in chosen.items() if value is not None]
    if name is not None and not _is_in_home(resolve_home(home or _home_of(name)), name):
        # `--home` only says where to look names up, so it is an error only if the name has the form of a
        # stored model's name.
        if options := [one for one in options if one != "--home" or _model_id(name)]:
            fix = "Leave out --model, or give one that `nextscale models` lists"
            raise UserError("applies only to a home, not to an exported model", options[0], fix)
        return require_export(name)
    if name is None and not options and not _has_model(resolve_home(home)):
        print(f"model: {DEFAULT_MODEL}, the default shipped model", file=sys.stderr)
        return Export(DEFAULT_MODEL, str(shipped_models()[DEFAULT_MODEL]))
    return find_stored(name, home, stage, step)


def find_stored(
    name: str | None, home: str | None, stage: str | None, step: str | None = None, finished: bool = True
) -> StoredModel:
    """Open a home, and return its trained model with this name, or by default its current model.

    The home is `home` if given, else the home in the model's path, else the default home. `choose_model`
    describes `stage`, `step` and `finished`.
    """
    # This import is slow: it loads every section of a recipe.
    from nextscale.pipelines.workspace.home import resume

    return choose_model(resume(home or _home_of(name or "")), name, stage, finished, step)


def other_shipped(trained: Trained) -> tuple[Trained, ...]:
    """Return the other shipped models if `trained` is the default shipped model, else an empty tuple.

    A shipped model is left out if its name now resolves to something else.
    """
    if trained.transformer != f"{shipped_models()[DEFAULT_MODEL]}/transformer":
        return ()
    others = (name for name in shipped_models() if name != DEFAULT_MODEL and find_shipped(name))
    return tuple(require_export(name).trained for name in others)


def _is_home(name: str) -> bool:
    if find_shipped(name) or _home_of(name):
        return False
    return storage.is_remote(name) or os.path.isdir(os.path.expanduser(f"{name}/recipes"))


def _has_model(home: str) -> bool:
    """Return whether a home has finished any training, under its current recipe or an earlier one."""
    files = storage.list_files(storage.join(home, "checkpoints"))
    if not any(_model_id(file.uri.removesuffix(f"/{MANIFEST}")) for file in files):
        return False
    from nextscale.pipelines.workspace.home import was_begun

    return was_begun(home)


def _model_id(text: str) -> tuple[str, str] | None:
    """Parse a stored model's name into its stage and fingerprint prefix. Return None for any other text."""
    found = _ID.fullmatch(text)
    return (found["stage"], found["digits"]) if found else None


def is_stored_model(home: str, text: str) -> bool:
    """Return whether a text is a model's name in this home, or `<stage>/<fingerprint>` with a known stage.

    The stage is checked because a model name on the Hugging Face Hub can have the same form.
    """
    if (found := _model_id(text)) is None:
        return find_named_run(home, text) is not None
    return found[0] in storage.list_folders(storage.join(home, "checkpoints"))


def expand_name(home: str, text: str) -> str:
    """Replace a name that a user gave to a model by `<stage>/<fingerprint>`, and keep any `@step` after it.

    Any other text is returned unchanged.
    """
    name, at, step = text.partition("@")
    return f"{find_named_run(home, name) or name}{at}{step}"


def _home_of(text: str) -> str | None:
    """Extract the home from the path of a stored model. Return None if the text is not such a path."""
    found = _ID.fullmatch(split_step(text)[0])
    return found["home"] if found else None


def split_step(text: str) -> tuple[str, str | None]:
    """Split `name@step` into the name and the step. The step is None if the text has no such suffix."""
    found = re.fullmatch(r"(.+)@(best|[0-9]+(?:\+[0-9]+)*)", text)
    return (found[1], found[2]) if found else (text, None)


def _is_in_home(home: str, text: str) -> bool:
    """Return whether a name refers to a model or a checkpoint in this home, as opposed to an export."""
    name, step = split_step(text)
    return is_stored_model(home, name) or (step is not None and is_stored_model(home, f"{name}/000000"))


def stored_models(
    workspace: Workspace, checkpoints: Sequence[StoredOutput] | None = None
) -> list[StoredModel]:
    """Return every model that is stored in a home, oldest first.

    `checkpoints` has the outputs in the home's `checkpoints/`, if the caller has listed them already.
    """
    # This import is slow: it loads every section of a recipe.
    from nextscale.pipelines.workspace.models.stored_model import StoredModel

    checkpoints = workspace.stored(["checkpoints"]) if checkpoints is None else checkpoints
    trainings = (one for one in checkpoints if one.place.asset.group == "training")
    return sorted((StoredModel(workspace, one, checkpoints) for one in trainings), key=lambda one: one.date)


def choose_model(
    workspace: Workspace, name: str | None, stage: str | None, finished: bool = True, step: str | None = None
) -> StoredModel:
    """Select a stored model of the home by name, or else the current model (see `current.py`).

    If the current model does not belong to the home's recipe, its name is printed to stderr.

    Args:
        workspace: the home and its recipe.
        name: the model's name, if the user gave one.
        stage: if given, consider only the models of this training stage.
        finished: whether to consider only models whose training has finished. Ignored for a checkpoint.
        step: the step of a checkpoint, if the name has no `@step` suffix.

    Raises:
        UserError: there is no such model.
    """
    # This import is slow: it loads every section of a recipe.
    from nextscale.pipelines.workspace.models.current import find_current_model, find_recipes_model

    name = name and expand_name(workspace.home, name)
    if name is not None and (own := split_step(name))[1] is not None:
        if step is not None:
            raise UserError(f"{name} names a step already", "--step", "Leave it out")
        name, step = own
        if _model_id(name) is None:
            name, stage = None, name
    if step is not None:
        return choose_model(workspace, name, stage, finished=False).at(step)
    models, recipe = stored_models(workspace), workspace.recipe
    stages = list(dict.fromkeys([*recipe.trainings, *(one.stage for one in models)]))
    if stage is not None and stage not in stages:
        raise UserError(f"no stage {stage!r}", "--stage", f"Stages: {', '.join(stages)}")
    models = [one for one in models if stage in (None, one.stage)]
    if name is not None:
        return _find_by_name(models, name, workspace.home, finished)
    if model := find_current_model(models, finished):
        if not model.stored.is_current:
            others = "`nextscale models` lists all models"
            why = "it was made current" if find_recipes_model(models) else "the recipe has none yet"
            print(f"model: {model.name}, which is stale; {why}. {others}", file=sys.stderr)
        return model
    if not finished:
        raise UserError("no training stage has a checkpoint yet", workspace.home, "Wait for the first one")
    choice = f" --select training/{stage}" if stage else ""
    fix = f"Train it with: nextscale run --home {shlex.quote(workspace.home)}{choice}"
    raise UserError("there is no trained model for its recipe", workspace.home, fix)


def _find_by_name(models: Sequence[StoredModel], name: str, home: str, finished: bool) -> StoredModel:
    stage, digits = _model_id(name) or ("", "")
    found = [one for one in models if one.stage == stage and one.place.fingerprint.startswith(digits)]
    if len(found) != 1:
        what = f"{len(found)} model names have this prefix" if found else "the home has no such model"
        raise UserError(what, name, f"List them with: nextscale models --home {shlex.quote(home)}")
    if finished and not found[0].place.manifest:
        fix = f"Name a checkpoint of it, such as {name}@{max(found[0].steps, default=1)}"
        raise UserError("its training has not finished", name, fix)
    return found[0]
