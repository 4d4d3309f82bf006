"""Describe a request in the web UI's queue, and turn it into the arguments of a `nextscale` command.

Requests are stored in the home, which may come from someone else. A request therefore holds only typed
values and never a command line, so that it can do no more than the web UI's forms can.
"""

from __future__ import annotations

import secrets
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from nextscale.assets.home.history.recipes import read_archived, recipe_id
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.jobs.train.so_far import training_of, weights_name
from nextscale.pipelines.pages.common.home_models import find_home_model
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.comparison import format_yaml
from nextscale.pipelines.workspace.models.retrain import overrides_of, selection_of

State = Literal["waiting", "running", "stopping", "interrupted", "failed"]


class Hyperparameters(BaseModel, frozen=True, extra="forbid"):
    """The values in which a launch differs from its recipe. None keeps the recipe's value."""

    learning_rate: float | None = None
    steps: int | None = None
    lora_rank: int | None = None
    start_from: str | None = None
    """A model of the home, or an empty string for the stage's default."""
    mixture: dict[str, float] | None = None
    restarts: list[int] | None = None

    def to_dict(self) -> dict[str, Any]:
        """Return the values that are set, by name."""
        return self.model_dump(exclude_none=True)


class LaunchRequest(BaseModel, extra="forbid"):
    """A request to train a stage, continue or adopt a model, build assets, or forget a record."""

    id: str = Field(default_factory=lambda: secrets.token_hex(8), pattern="^[0-9a-f]{16}$")
    action: Literal["train", "continue", "adopt", "build", "forget"]
    target: str
    """The stage to train, the model, the asset to build (empty for all), or the sample id."""
    recipe: Annotated[str, Field(pattern="^[0-9a-f]{16}$")] | None = None
    """The id of the recipe that the home had when a training was requested, and on top of which it runs."""
    adopts: bool = False
    """Whether a training's recipe becomes the home's once it has succeeded. The runs of a sweep never do."""
    evaluates: bool = True
    """Whether a training is followed by its stage's evaluations."""
    given: Hyperparameters = Hyperparameters()
    name: str = ""
    note: str = ""
    state: State = "waiting"
    problem: str = ""
    """The error message of a failed request."""

    @property
    def description(self) -> str:
        """One line that says what the request does, such as `train sft with learning_rate 0.001`."""
        values = ", ".join(
            f"{key} {format_yaml(value) or 'default'}" for key, value in self.given.to_dict().items()
        )
        line = f"{self.action} {self.target or 'everything'}" + (f" with {values}" if values else "")
        return line if self.evaluates else f"{line}, without evaluation"


def prepare_command(home: str, request: LaunchRequest) -> list[str]:
    """Return the arguments of a request's command.

    Raises:
        UserError: the recipe, or the model that the request starts from, no longer exists.
    """
    if request.action == "forget":
        return ["forget", format_id(parse_id(request.target)), "--yes"]
    if request.action == "build":
        return ["run", *[f"--select={request.target}"] * bool(request.target)]
    workspace, mode = resume(home), "--adopt" if request.adopts else "--experiment"
    if request.action == "adopt":
        return ["adopt", find_home_model(workspace, request.target, finished=False).name]
    if request.action == "continue":
        model, steps = _find_base(workspace, request.target, finished=False), request.given.steps
        return ["continue", f"--model={model}", *[f"--steps={steps}"] * bool(steps), mode]
    if not request.recipe or (recipe := read_archived(home, request.recipe)) is None:
        raise UserError("the recipe that it was queued with is missing", fix="Launch it again")
    earlier = [f"--recipe={request.recipe}"] * (recipe_id(recipe) != recipe_id(workspace.recipe))
    return ["run", mode, *earlier, *_list_training_options(Workspace(home, recipe), request)]


def _list_training_options(workspace: Workspace, request: LaunchRequest) -> list[str]:
    recipe, stage, given = workspace.recipe, request.target, request.given.to_dict()
    if stage not in recipe.stages:
        raise UserError(f"its recipe has no stage {stage}", fix="Launch it again")
    inherited = recipe.stages[stage].start_from or ""
    if given.get("start_from"):
        _find_base(workspace, given["start_from"], finished=True)
    elif "start_from" not in given and training_of(inherited)[0] and not storage.is_there(inherited):
        raise _describe_missing_base(weights_name(inherited))
    overrides = [f"--set={one}" for one in overrides_of(recipe, stage, given)]
    label = [f"--{key}={value}" for key, value in (("name", request.name), ("note", request.note)) if value]
    return ["--select", selection_of(recipe, stage, request.evaluates), *overrides, *label]


def _find_base(workspace: Workspace, name: str, finished: bool) -> str:
    """Return the name of the model or checkpoint that a request starts from, if the home still has it."""
    try:
        return find_home_model(workspace, name, finished).name
    except UserError as error:
        if error.where not in (name, name.partition("@")[0], "--stage"):
            raise
        raise _describe_missing_base(name) from error


def _describe_missing_base(name: str) -> UserError:
    return UserError(f"its base model {name} was deleted", fix="Launch it again from another model")
