"""Describe an entry of the web UI's queue, and turn it into the arguments of a `nextscale` command.

The queue is stored in the home, which may come from someone else. An entry therefore holds only typed
values and never a command line, so that it can do no more than the web UI's forms can.
"""

from __future__ import annotations

import secrets
from typing import Annotated, Any, Literal

from pydantic import BaseModel, Field

from nextscale.assets.home.history.recipes import read_archived, recipe_id
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.pages.common.home_models import find_home_model
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.comparison import format_yaml
from nextscale.pipelines.workspace.models.retrain import overrides_of
from nextscale.pipelines.workspace.recipes.drafting import find_edited_file
from nextscale.pipelines.workspace.run_request import (
    ADOPTION_FLAGS,
    RunRequest,
    choose_adoption,
    select_stage,
)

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


class QueueEntry(BaseModel, extra="forbid"):
    """A queued action: train a stage, continue, adopt or evaluate models, build assets or forget a record."""

    id: str = Field(default_factory=lambda: secrets.token_hex(8), pattern="^[0-9a-f]{16}$")
    action: Literal["train", "continue", "adopt", "build", "forget", "evaluate"]
    target: str
    """The stage to train, the model, the asset to build (empty for all), or the sample id.

    The models to evaluate are separated by a comma and a space.
    """
    recipe: Annotated[str, Field(pattern="^[0-9a-f]{16}$")] | None = None
    """The id of the recipe that the home had when a training was requested, and on top of which it runs."""
    adopts: bool = False
    """Whether a new training's recipe becomes the home's once it has succeeded. Those of a sweep never do."""
    evaluates: bool = True
    """Whether a new training is followed by its stage's evaluations."""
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

    def build_request(self, recipe: Recipe) -> RunRequest:
        """Build the request with which the action `train` runs a recipe."""
        return RunRequest(
            select=select_stage(recipe, self.target, self.evaluates),
            name=self.name,
            note=self.note,
            adopts=choose_adoption(True, self.adopts),
        )


def prepare_command(home: str, entry: QueueEntry) -> list[str]:
    """Return the arguments of an entry's command.

    Raises:
        UserError: the recipe, or the model that the entry starts from, no longer exists.
    """
    if entry.action == "forget":
        return ["forget", format_id(parse_id(entry.target)), "--yes"]
    if entry.action == "build":
        return ["run", *RunRequest(select=entry.target or None).format_options()]
    workspace = resume(home)
    if entry.action == "train":
        return ["run", *_list_training_options(workspace, entry)]
    if entry.action == "evaluate":
        models = (find_home_model(workspace, name, finished=False) for name in entry.target.split(", "))
        return ["compare", *(one.name for one in models), "--evaluate"]
    model = find_home_model(workspace, entry.target, finished=False)
    if entry.action == "adopt":
        return ["adopt", model.name]
    steps = [f"--steps={entry.given.steps}"] if entry.given.steps else []
    # An unfinished training repeats its own request.
    flags = [ADOPTION_FLAGS[choose_adoption(True, entry.adopts)]] if model.place.manifest else []
    if model.place.manifest:
        flags += RunRequest(name=entry.name, note=entry.note).format_options()
        flags += [] if entry.evaluates else ["--skip-evaluation"]
    return ["continue", f"--model={model.name}", *steps, *flags]


def _list_training_options(workspace: Workspace, entry: QueueEntry) -> list[str]:
    if not entry.recipe or (recipe := read_archived(workspace.home, entry.recipe)) is None:
        raise UserError("the recipe that it was queued with is missing", fix="Launch it again")
    if entry.target not in recipe.stages:
        raise UserError(f"its recipe has no stage {entry.target}", fix="Launch it again")
    if entry.given.start_from:  # A path must not pass for a model of the home.
        find_home_model(workspace, entry.given.start_from)
    # Without --recipe, the run would apply edits of the user's file, which the preview has not shown.
    is_edited = find_edited_file(workspace.home, workspace.find_layers()) is not None
    earlier = [f"--recipe={entry.recipe}"] * (is_edited or recipe_id(recipe) != recipe_id(workspace.recipe))
    overrides = [f"--set={one}" for one in overrides_of(recipe, entry.target, entry.given.to_dict())]
    return [*earlier, *overrides, *entry.build_request(recipe).format_options()]
