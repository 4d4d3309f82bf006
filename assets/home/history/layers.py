"""This module stores the layers from which a home's recipe was merged, in `recipes/layers.json`.

`recipes/current.yaml` remains what runs. The layers say where its values came from, so that a later command
can change one layer and leave the others alone, also after an upgrade.
"""

from __future__ import annotations

import json
from operator import not_

from pydantic import BaseModel, Field, JsonValue, field_validator

from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.recipes import CURRENT, recipe_bytes
from nextscale.assets.home.home_file import mark_home
from nextscale.infra.config.section import is_none
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.fingerprints.baseline import Defaults
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.fit_section import RecipeChoice
from nextscale.jobs.recipe.merge import Setting

FILE = "recipes/layers.json"
FORMAT = 4
_MAX_BYTES = 64_000_000


class RecipeFile(BaseModel, frozen=True, extra="forbid"):
    """A recipe's YAML file, as it was when a command read it."""

    path: str
    text: str
    kept: list[Setting] = []
    """The values in which the home's recipe has differed from this text since before an upgrade."""
    included: dict[str, str] = Field(default={}, exclude_if=not_)
    """The text of each shipped recipe that this recipe includes, by name."""
    defaults: Defaults = Field(default={}, exclude_if=not_)
    """The defaults of a shipped recipe's release, which apply in place of the home's earlier defaults."""

    @property
    def is_frozen(self) -> bool:
        """Whether the text is a complete recipe as a home stores it, which has no `fit` section."""
        return self.path.endswith(f"/{CURRENT}")


class Recommendations(BaseModel, frozen=True, extra="forbid"):
    """The settings that a base model recommends, by dotted key, for fine-tuning with or without a LoRA."""

    model: str
    has_lora: bool
    values: dict[str, JsonValue]


class Choice(BaseModel, frozen=True, extra="forbid"):
    """The decision of a file with `fit.choose` between its two recipes, before the user's settings count."""

    key: str
    """A hash of the file's `fit` section."""
    section: RecipeChoice
    size: str | None = None
    """The value of `--fit`, unless it was `auto` or left out."""
    continues: bool | None = None
    """Whether the data asks for the base model, or None if the settings have so far ruled that model out."""
    reason: str = ""


class Layers(BaseModel, frozen=True, extra="forbid"):
    """The layers of one recipe above the defaults, from the lowest to the highest."""

    file: RecipeFile
    choice: Choice | None = Field(default=None, exclude_if=is_none)
    """The choice that has led to `file`, if the user has named a file with `fit.choose`."""
    own_file: RecipeFile | None = Field(default=None, exclude_if=is_none)
    """The file that the user has named, whose later edits a run applies.

    Its path is relative to the home's parent folder if it lies there, so that a copy of a project follows its
    own copy of the file.
    """
    recommendations: Recommendations | None = None
    fit: Fit | None = None
    """The part of the fit that was chosen once, for the machine and the images."""
    adaptations: dict[str, JsonValue] = {}
    """The part of the fit that follows the recipe's sources and levels, by dotted key."""
    settings: list[Setting] = []
    """The user's settings, oldest first."""
    recipe: str = ""
    """The id of the recipe that the layers gave when they were stored."""

    @field_validator("settings")
    @classmethod
    def _check_keys(cls, settings: list[Setting]) -> list[Setting]:
        if not all(name for one in settings for name in one.key.split(".")):
            raise ValueError("a key is not of the form key.subkey")
        return settings


class HomeLayers(BaseModel, frozen=True, extra="forbid"):
    """The layers of a home's recipe, and the files and fits that the home keeps for its other recipes."""

    format: int = FORMAT
    current: Layers | None = None
    previous: Layers | None = None
    """The layers before the last change. They still apply if a kill kept the new recipe from being stored."""
    shipped: dict[str, RecipeFile] = {}
    """The file of each shipped recipe that the home has run, as it was at first. An upgrade changes none.

    The key is the recipe's name, the name of its file, or `name=NAME` if a setting has renamed it.
    """
    fits: dict[str, Fit] = {}
    """The fit that was chosen for each `fit` section, by a hash of that section."""
    choices: dict[str, Choice] = Field(default={}, exclude_if=not_)
    """The decision of each file with `fit.choose`, by the decision's key."""

    def find_layers(self, recipe: str) -> Layers | None:
        """Return the layers that belong to the home's stored recipe, given that recipe's id."""
        ids = [one.recipe if one else None for one in (self.current, self.previous)]
        return self.previous if ids[0] != recipe == ids[1] else self.current


def freeze_recipe(home: str, recipe: Recipe) -> Layers:
    """Return layers whose file is a complete recipe, as a home stores it."""
    return Layers(file=RecipeFile(path=storage.join(home, CURRENT), text=recipe_bytes(recipe).decode()))


def read_layers(home: str) -> HomeLayers | None:
    """Read a home's layers, or return None if it has stored none.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    uri = storage.join(home, FILE)
    if (data := storage.find_bytes(uri)) is None:
        return None
    try:
        if len(data) > _MAX_BYTES:
            raise ValueError(f"more than {_MAX_BYTES:,} bytes")
        stored = HomeLayers.model_validate(json.loads(require_json_format(data, FORMAT, "the file", uri)))
        if stored.current is None:
            raise ValueError("no layers")
        chosen = (one.choice.section for one in (stored.current, stored.previous) if one and one.choice)
        if any({one.base, one.scratch} - stored.shipped.keys() for one in chosen):
            raise ValueError("a chosen recipe is missing")
    except (ValueError, RecursionError) as error:
        fix = "Restore it, or move it away. `nextscale run` without --recipe then keeps the current recipe"
        raise UserError("the file of the recipe's layers is damaged", uri, fix) from error
    return stored


def store_layers(home: str, layers: HomeLayers) -> None:
    """Save a home's layers, unless they are unchanged.

    Raises:
        UserError: the existing file is damaged. It is left as it is.
    """
    if read_layers(home) != layers:
        mark_home(home)
        storage.publish_bytes(storage.join(home, FILE), json.dumps(layers.model_dump(), indent=1).encode())
