"""Define `Draft`, which turns the layers of a recipe and a command's settings into a validated recipe.

`jobs/common/recipe/merge.py` merges the values. This module puts the layers in order, leaves out the rules of
the fit whose assumptions the user has changed, and validates the result.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from pydantic import BaseModel

from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import HomeLayers, Layers, RecipeFile
from nextscale.assets.home.home_file import HomeFile
from nextscale.infra.config import yaml_model
from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.baseline import KeptDefaults, list_changed_defaults
from nextscale.jobs.common.models.finetune_defaults import FILE as FINETUNE_FILE
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.defaults import find_default
from nextscale.jobs.common.recipe.fit_section import FitSection
from nextscale.jobs.common.recipe.includes import locate_key, parse_with_includes
from nextscale.jobs.common.recipe.merge import (
    SET,
    Layer,
    Merged,
    Setting,
    Values,
    drop_replaced,
    get_value,
    is_same_value,
    is_within,
    make_settings,
    merge,
    overlaps,
)
from nextscale.pipelines.migrate.recipe_formats import convert_recipe, keeps_default_entries
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.resolve import expand_start_names
from nextscale.pipelines.workspace.recipes.anchoring import Anchor, anchor_recipe, apply_anchors

_HELD_OUT = ".packing.held_out"


class _FitKey(BaseModel):
    """The `fit` key alone. It is validated first, since the other keys may be valid only with the fit."""

    fit: FitSection | None = None


@dataclass(frozen=True)
class Draft:
    """The layers of a recipe and the settings of the present command, before the home stores them."""

    home: str
    layers: Layers
    given: Sequence[Setting] = ()
    """The settings of the present command, which come after those in `layers`."""
    anchors: Sequence[Anchor] = ()
    """The places that the relative paths and model names in `layers` meant when they were given."""
    stored: Workspace | None = field(default=None, repr=False)
    """The home with its stored recipe, or None for a new home."""
    known: HomeLayers = field(default_factory=HomeLayers, repr=False)
    """The layers that the home has stored, with any shipped file or fit that this draft adds."""
    home_file: HomeFile = field(
        default_factory=lambda: HomeFile(defaults=list_changed_defaults()), repr=False
    )
    """The home's file, with the defaults that the home keeps."""
    is_named: bool = False
    """Whether the command names the recipe, so that the draft starts from its file."""
    is_own_file: bool = False
    """Whether the recipe is a file of the user that this command has read."""
    including_file: RecipeFile | None = None
    """The user's file with `include: NAME` that the command names. Its values are the first of `given`."""
    fit_problem: UserError | None = None
    """The reason why the fit's cluster is unknown. A draft with this problem can be shown, but not stored."""

    def with_layers(self, **changes: Any) -> Draft:
        """Return the draft with some fields of its `layers` replaced."""
        return replace(self, layers=self.layers.model_copy(update=changes))

    def with_known(self, **changes: Any) -> Draft:
        """Return the draft with some fields of `known` replaced."""
        return replace(self, known=self.known.model_copy(update=changes))

    def without_min_workers(self) -> Draft:
        """Return the draft without the user's `min_workers`, which may need the fit's workers."""
        earlier, new = (
            [one for one in settings if not one.key.endswith(".min_workers")]
            for settings in (self.layers.settings, self.given)
        )
        return replace(self.with_layers(settings=earlier), given=new)

    def with_fit(self, fit: Fit) -> Draft:
        """Return the draft with a fit, which the home will keep for the recipe's `fit` section."""
        # A recipe without image sizes is not called fitted if none of its rules holds.
        layer = fit if self.fit_section.pixels or fit.parts else None
        return self.with_layers(fit=layer).with_known(fits=self.known.fits | {self.fit_key: fit})

    @cached_property
    def written(self) -> Values:
        """The values in the recipe's file, and the values that it includes. They must not be modified."""
        file = self.layers.file
        return parse_with_includes(file.text, file.path, file.included)

    @cached_property
    def unfitted(self) -> Merged:
        """The values of the file and the user alone, from which a fit is derived."""
        return self._merge([], self._list_user_layers())

    @cached_property
    def fit_section(self) -> FitSection:
        """The recipe's `fit` section, which is empty if the recipe asks for no fit."""
        values = {"fit": self.unfitted.values.get("fit")}
        return self._validate(_FitKey, values, self._list_user_layers(), {}).fit or FitSection()

    @property
    def fit_key(self) -> str:
        """A hash of the `fit` section. Recipes with the same section share a home's fit."""
        return digest(self.fit_section.model_dump(mode="json", exclude_defaults=True))[:16]

    @cached_property
    def left_out(self) -> dict[str, str]:
        """The fit's rules that do not apply, each with the key whose assumed value the user has changed."""
        section, rules = self.fit_section, self.layers.fit.parts if self.layers.fit else {}
        assumed = {name: section.rules[name].assumes if name in section.rules else [] for name in rules}
        changed = {name: self.find_changed([*section.assumes, *keys]) for name, keys in assumed.items()}
        return {name: key for name, key in changed.items() if key}

    @cached_property
    def merged(self) -> Merged:
        """The values of all layers, with their origins."""
        return self._merge(self._automatic_layers, self._list_user_layers())

    @cached_property
    def defaults(self) -> KeptDefaults:
        """The defaults that the home or the recipe's format has in place of the code's."""
        of_format = convert_recipe(self.merged.values, self.home_file.recipe_format)[1]
        return KeptDefaults(self.home_file.defaults, self.layers.file.defaults, of_format)

    def resolve(self, warns: bool = False) -> Recipe:
        """Validate the merged values, and return the recipe with absolute paths and no `fit` section.

        Args:
            warns: whether to warn about settings that work, but that the user should change.

        Raises:
            UserError: the recipe is invalid. The error names the file and line, or the layer, of the value.
        """
        values, targets = apply_anchors(self.merged.values, self.anchors)
        values = expand_start_names(self.home, {key: one for key, one in values.items() if key != "fit"})
        values = convert_recipe(values, self.home_file.recipe_format)[0]
        layers = [*self._automatic_layers, *self._list_user_layers()]
        # A plug-in that a file names is looked for beside that file.
        path = (self.including_file or self.layers.file).path
        targets += [one.value for one in self.given if one.origin != SET]
        context = {
            "path": path,
            "home": self.home,
            **self.defaults.context,
            "written": self.written | {"anchored": targets},
            "overridden": [one.key for one in _join(layers)],
            "chosen": [one.key for one in _join(self._list_user_layers())],
            "unchosen": self._merge(self._automatic_layers, []).values,
            "given": [one.key for one in self.given],
            "is_quiet": not warns,
        }
        recipe = self._validate(Recipe, values, layers, context)
        return anchor_recipe(recipe, path, self.home, self.stored)

    def locate(self, key: str) -> str:
        """Return `path:line` of a dotted key in the recipe's file, or in a file that it includes."""
        file = self.layers.file
        return locate_key(file.text, file.path, file.included, key)

    def _merge(self, automatic: Sequence[Layer], own: Sequence[Layer]) -> Merged:
        layers = [Layer("file", self.layers.file.kept), *automatic, *own]
        keeps_entries = keeps_default_entries(self.written, self.home_file.recipe_format)
        return merge(self.written, layers, keeps_entries, self._home_defaults)

    @cached_property
    def _home_defaults(self) -> KeptDefaults:
        return KeptDefaults(self.home_file.defaults, self.layers.file.defaults)

    def _list_user_layers(self) -> list[Layer]:
        """Return the user's earlier and new settings, without a `null` for a source that the fit replaces."""
        # With `fit.sources`, the fit provides a placeholder if the user wants no `t2i` source.
        # A frozen recipe has that placeholder in its file.
        has_placeholder = "sources.t2i" in self.layers.adaptations or get_value(
            self.written, "sources.t2i.parts.placeholder"
        )
        replaced = ["sources.t2i"] if has_placeholder else []
        kept = [
            one for one in self.layers.settings if not any(is_within(one.key, new.key) for new in self.given)
        ]
        earlier, new = (
            [one for one in settings if not (one.key in replaced and one.value is None)]
            for settings in (kept, self.given)
        )
        return [Layer("user", earlier), Layer("user", new, is_new=True)]

    @cached_property
    def _automatic_layers(self) -> list[Layer]:
        """The layers of the base model and the fit, without the values whose assumptions no longer hold."""
        base, fit = self._list_automatic_layers(self.left_out)
        return [base, Layer(fit.name, [self._raise_held_out(one) for one in fit.settings])]

    def _list_automatic_layers(self, left_out: Mapping[str, str]) -> list[Layer]:
        base, fit = self.layers.recommendations, self.layers.fit
        rules = {name: values for name, values in fit.parts.items() if name not in left_out} if fit else {}
        fitted = [one for name, values in rules.items() for one in make_settings(values, f"fit: rule {name}")]
        return [
            Layer("base model", make_settings(base.values, f"{base.model}/{FINETUNE_FILE}") if base else []),
            Layer("fit", [*fitted, *make_settings(self.layers.adaptations, "fit")]),
        ]

    @cached_property
    def _with_and_without_user(self) -> tuple[Values, Values]:
        automatic = self._list_automatic_layers({})
        return self._merge(automatic, self._list_user_layers()).values, self._merge(automatic, []).values

    def find_changed(self, keys: Sequence[str]) -> str | None:
        """Return the first of the keys to which the user has given another value than the other layers do."""
        own = [one.key for one in (*self.layers.settings, *self.given)]
        for key in (key for key in keys if any(overlaps(key, one) for one in own)):
            pair = (get_value(one, key, find_default(one, key)) for one in self._with_and_without_user)
            if not is_same_value(*pair):
                return key
        return None

    def _raise_held_out(self, setting: Setting) -> Setting:
        """Raise a stage's fitted `held_out` to the user's value for a later stage, if that is higher."""
        stages = self.unfitted.values.get("stages")
        stage = setting.key.removeprefix("stages.").removesuffix(_HELD_OUT)
        if not setting.key.endswith(_HELD_OUT) or not isinstance(stages, dict) or stage not in stages:
            return setting
        for later in list(stages)[list(stages).index(stage) + 1 :]:
            text = str(get_value(self.unfitted.values, f"stages.{later}{_HELD_OUT}"))
            try:
                setting = setting.model_copy(update={"text": max(setting.text, text, key=_parse_fraction)})
            except ValueError:  # The stage sets none, or validation will report the value.
                continue
        return setting

    def _validate[M: BaseModel](
        self, model: type[M], values: Values, layers: Sequence[Layer], context: dict[str, Any]
    ) -> M:
        file, settings = self.layers.file, _join(layers)
        # Only the settings of the present command are blamed on `--set`.
        earlier = {one.key: one.origin for one in settings if one not in self.given or one.origin != SET}
        places = {key: f"an earlier {SET}" if origin == SET else origin for key, origin in earlier.items()}
        node, typed = yaml_model._parse(file.text, file.path)[0], {one.key: one.text for one in settings}
        return yaml_model._validate(model, file.path, node, copy_values(values), typed, context, places)


def _join(layers: Sequence[Layer]) -> list[Setting]:
    return drop_replaced([one for layer in layers for one in layer.settings])


def _parse_fraction(text: str) -> float:
    if not 0 <= (fraction := float(text)) <= 0.5:
        raise ValueError(text)
    return fraction
