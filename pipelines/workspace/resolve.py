"""Which model is this name? The answer for commands, pages and the server.

They know the names of `jobs/models/resolve.py`, and the models in a home, of any recipe and release.
One of those is named `<stage>/<fingerprint>`, where the first six digits are enough, or by its folder.
`@500`, `@400+500` or `@best` after that, or after the name of a stage, names a checkpoint.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import MANIFEST
from nextscale.infra.settings import resolve_home
from nextscale.jobs.fingerprints.shipped_models import DEFAULT_MODEL, find_shipped, shipped_models
from nextscale.jobs.models.resolve import Description, Export, require_export
from nextscale.jobs.serve.settings import Trained

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace
    from nextscale.pipelines.workspace.stored_model import StoredModel

_ID = re.compile(r"(?:(?P<home>.*/)?checkpoints/|training/)?(?P<stage>[^/]+)/(?P<digits>[0-9a-f]{6,16})/?")


def find_model(
    name: str | None, home: str | None = None, stage: str | None = None, step: str | None = None
) -> Description:
    """The shipped, exported or stored model with a name, or else the last one that a home has trained.

    The name may also be that of a home. If the default home has no model, it is the default shipped one.

    Raises:
        UserError: there is no such model.
    """
    if name is not None and home is None and _is_home(name):
        name, home = None, name
    chosen = {"--home": home, "--stage": stage, "--step": step}
    options = [option for option, value in chosen.items() if value is not None]
    if name is not None and not _is_in_home(resolve_home(home or _home_of(name)), name):
        # A home is only where names are looked up, so it is a mistake only with a name that it should know.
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
    """`choose_model` in a given home, else in the one in the model's path, else in the default one."""
    from nextscale.pipelines.workspace.home import resume  # loads every section of a recipe

    return choose_model(resume(home or _home_of(name or "")), name, stage, finished, step)


def other_shipped(trained: Trained) -> tuple[Trained, ...]:
    """If a model is the shipped default, the other shipped models that their names still mean."""
    if trained.transformer != f"{shipped_models()[DEFAULT_MODEL]}/transformer":
        return ()
    others = (name for name in shipped_models() if name != DEFAULT_MODEL and find_shipped(name))
    return tuple(require_export(name).trained for name in others)


def _is_home(name: str) -> bool:
    if find_shipped(name) or _home_of(name):
        return False
    return storage.is_remote(name) or os.path.isdir(os.path.expanduser(f"{name}/recipes"))


def _has_model(home: str) -> bool:
    """Whether a home has finished any training, with its present recipe or another."""
    files = storage.list_files(storage.join(home, "checkpoints"))
    if not any(_model_id(file.uri.removesuffix(f"/{MANIFEST}")) for file in files):
        return False
    from nextscale.pipelines.workspace.home import was_begun

    return was_begun(home)


def _model_id(text: str) -> tuple[str, str] | None:
    """The stage and the first digits of the fingerprint, if a text has the form of a stored model's name."""
    found = _ID.fullmatch(text)
    return (found["stage"], found["digits"]) if found else None


def is_stored_model(home: str, text: str) -> bool:
    """Whether a text has that form, with a stage of this home; a name on a hub may have the form, too."""
    found = _model_id(text)
    return found is not None and found[0] in storage.list_folders(storage.join(home, "checkpoints"))


def _home_of(text: str) -> str | None:
    """The home in the path of a stored model; None if the text is anything else."""
    found = _ID.fullmatch(without_step(text)[0])
    return found["home"] if found else None


def without_step(text: str) -> tuple[str, str | None]:
    """A name, and the step after its `@` if there is one."""
    found = re.fullmatch(r"(.+)@(best|[0-9]+(?:\+[0-9]+)*)", text)
    return (found[1], found[2]) if found else (text, None)


def _is_in_home(home: str, text: str) -> bool:
    """Whether a text means a model or a checkpoint of this home, and not an export."""
    name, step = without_step(text)
    return is_stored_model(home, name) or (step is not None and is_stored_model(home, f"{name}/000000"))


def stored_models(workspace: Workspace, places: Sequence[Place] | None = None) -> list[StoredModel]:
    """Every model in a home, the oldest first; `places` are those of its recipe, if they are at hand."""
    from nextscale.assets.home.history.stored import stored_outputs
    from nextscale.pipelines.workspace.stored_model import StoredModel  # loads every section of a recipe

    checkpoints = stored_outputs(workspace.project(), places or workspace.places(), ["checkpoints"])
    trainings = (one for one in checkpoints if one.place.asset.group == "training")
    return sorted((StoredModel(workspace, one, checkpoints) for one in trainings), key=lambda one: one.date)


def choose_model(
    workspace: Workspace, name: str | None, stage: str | None, finished: bool = True, step: str | None = None
) -> StoredModel:
    """The model with a name; else the last of the home's recipe; else the newest of any, which is then named.

    Args:
        workspace: the home and its recipe.
        name: of a model, if the user gave one.
        stage: only models of this stage count.
        finished: only models whose training has finished count, unless a checkpoint is meant.
        step: of a checkpoint, if the name has none.

    Raises:
        UserError: there is no such model.
    """
    if name is not None and (own := without_step(name))[1] is not None:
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
        return _named(models, name, workspace.home, finished)
    models = [one for one in models if one.place.manifest or not finished]
    if current := [one for one in models if one.stored.is_current]:
        return max(current, key=lambda one: recipe.trainings.index(one.stage))
    if models:
        others = "`nextscale models` lists all models"
        print(f"model: {models[-1].name}, which is stale; the recipe has none yet. {others}", file=sys.stderr)
        return models[-1]
    if not finished:
        raise UserError("no training stage has a checkpoint yet", workspace.home, "Wait for the first one")
    choice = f" --select training/{stage}" if stage else ""
    fix = f"Train it with: nextscale run --home {shlex.quote(workspace.home)}{choice}"
    raise UserError("there is no trained model for its recipe", workspace.home, fix)


def _named(models: Sequence[StoredModel], name: str, home: str, finished: bool) -> StoredModel:
    stage, digits = _model_id(name) or ("", "")
    found = [one for one in models if one.stage == stage and one.place.fingerprint.startswith(digits)]
    if len(found) != 1:
        what = f"{len(found)} model names have this prefix" if found else "the home has no such model"
        raise UserError(what, name, f"List them with: nextscale models --home {shlex.quote(home)}")
    if finished and not found[0].place.manifest:
        fix = f"Name a checkpoint of it, such as {name}@{max(found[0].steps, default=1)}"
        raise UserError("its training has not finished", name, fix)
    return found[0]
