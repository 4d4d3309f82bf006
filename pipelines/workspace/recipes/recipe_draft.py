"""Define `Draft`, which puts the layers of a recipe in order and merges them. It does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from pydantic import BaseModel

from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import HomeLayers, Layers
from nextscale.assets.home.home_file import HomeFile
from nextscale.infra.config import yaml_model
from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.baseline import KeptDefaults, list_changed_defaults
from nextscale.jobs.common.models.finetune_defaults import FILE as FINETUNE_FILE
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.defaults import find_default
from nextscale.jobs.recipe.fit_section import GPUS, READINGS, FitSection
from nextscale.jobs.recipe.includes import locate_key, parse_with_includes
from nextscale.jobs.recipe.merge import (
    Layer,
    Merged,
    Setting,
    Values,
    get_value,
    is_same_value,
    is_within,
    make_settings,
    merge,
    overlaps,
)
from nextscale.pipelines.migrate.recipe_formats import convert_recipe, keeps_default_entries
from nextscale.pipelines.workspace.recipes.validation import validate_model


@dataclass(frozen=True)
class Anchor:
    """The resolved form of a relative path, a plug-in or a model's name.

    `values`, by dotted key, replace `written` while the layers still give it at `key`.
    """

    key: str
    written: Any
    values: dict[str, Any]


def list_stages(values: Values) -> list[str]:
    """Return the names of the stages among a recipe's values, which may be invalid."""
    return list(stages) if isinstance(stages := values.get("stages"), dict) else []


class _FitKey(BaseModel):
    """The `fit` key alone. It is validated first, since the other keys may be valid only with the fit."""

    fit: FitSection | None = None


@dataclass(frozen=True)
class Draft:
    """The layers of a recipe and the settings of the present command, before the home stores them."""

    home: str
    layers: Layers
    """The layers, without the fit, which is looked up in `known`."""
    given: Sequence[Setting] = ()
    """The settings of the present command, which come after those in `layers`."""
    asked: str | None = None
    """The value of `--fit`."""
    anchors: Sequence[Anchor] = ()
    """The places that the relative paths and model names in `layers` meant when they were given."""
    before: Recipe | None = field(default=None, repr=False)
    """The home's stored recipe, or None for a new home."""
    known: HomeLayers = field(default_factory=HomeLayers, repr=False)
    """The layers that the home has stored, with any shipped file or fit that this draft adds."""
    home_file: HomeFile = field(
        default_factory=lambda: HomeFile(defaults=list_changed_defaults()), repr=False
    )
    """The home's file, with the defaults that the home keeps."""
    is_named: bool = False
    """Whether the command names the recipe, so that the draft starts from its file."""
    user_file: str | None = None
    """The path of the user's own file, if the command names one or applies its edits."""

    def with_layers(self, **changes: Any) -> Draft:
        """Return the draft with some fields of its `layers` replaced."""
        return replace(self, layers=self.layers.model_copy(update=changes))

    def with_known(self, **changes: Any) -> Draft:
        """Return the draft with some fields of `known` replaced."""
        return replace(self, known=self.known.model_copy(update=changes))

    def with_fit(self, fit: Fit) -> Draft:
        """Return the draft with a fit, which the home will keep for the recipe's `fit` section."""
        return self.with_known(fits=self.known.fits | {self.fit_key: fit})

    def with_parts(self, parts: dict[str, dict[str, Any]], **changes: Any) -> Draft:
        """Return the draft with new values for some rules of its fit, and other changes of that fit."""
        assert self.fit is not None
        return self.with_fit(self.fit.model_copy(update={"parts": self.parts | parts, **changes}))

    @property
    def settings(self) -> list[Setting]:
        """The user's settings, oldest first."""
        return [*self.layers.settings, *self.given]

    @property
    def path(self) -> str:
        """The path of the file beside which plug-ins are looked for."""
        return self.user_file or self.layers.file.path

    @cached_property
    def written(self) -> Values:
        """The values in the recipe's file, and the values that it includes. They must not be modified."""
        file = self.layers.file
        return parse_with_includes(file.text, file.path, file.included)

    @cached_property
    def unfitted(self) -> Merged:
        """The values of the file and the user alone, from which a fit is derived."""
        return self._merge([])

    @cached_property
    def merged(self) -> Merged:
        """The values of all layers, with their origins."""
        return self._merge_with_fit(self.left_out) if self.left_out else self._with_all_rules

    @cached_property
    def fit_section(self) -> FitSection:
        """The recipe's `fit` section, with a key for each stage. It is empty if there is no fit."""
        return self._written_fit.expand_stages(list_stages(self.written))

    @cached_property
    def _written_fit(self) -> FitSection:
        values = {"fit": self.unfitted.values.get("fit")}
        return validate_model(_FitKey, values, self.unfitted, self.layers.file, {}).fit or FitSection()

    @cached_property
    def fit_key(self) -> str:
        """A hash of the `fit` section. Recipes with the same section share a home's fit."""
        return digest(self._written_fit.model_dump(mode="json", exclude_defaults=True))[:16]

    @property
    def fit(self) -> Fit | None:
        """The home's fit for the recipe, or None if it has none yet."""
        return self.known.fits.get(self.fit_key) if self.fit_section.has_choices else None

    @property
    def needs_fit(self) -> bool:
        """Whether an image size or the rules that apply have yet to be chosen."""
        return self.fit_section.has_choices and self.fit is None

    @property
    def parts(self) -> dict[str, dict[str, Any]]:
        """The values of each rule that the fit has chosen, by the rule's name and the dotted key."""
        return self.fit.parts if self.fit else {}

    @cached_property
    def left_out(self) -> dict[str, str]:
        """The fit's rules that do not apply, each with the key whose assumed value the user has changed."""
        section = self.fit_section
        assumed = {name: section.rules[name].assumes if name in section.rules else [] for name in self.parts}
        changed = {name: self.find_changed([*section.assumes, *keys]) for name, keys in assumed.items()}
        return {name: key for name, key in changed.items() if key}

    @cached_property
    def defaults(self) -> KeptDefaults:
        """The defaults that the home or the recipe's format has in place of the code's."""
        of_format = convert_recipe(self.merged.values, self.home_file.recipe_format)[1]
        return KeptDefaults(self.home_file.defaults, self.layers.file.defaults, of_format)

    def has_open(self, placeholder: str) -> bool:
        """Return whether the fit has yet to fill in `$gpus` or `$readings`."""
        return any(placeholder in part.values() for part in self.parts.values())

    def find_changed(self, keys: Sequence[str]) -> str | None:
        """Return the first of the keys to which the user has given another value than the other layers do."""
        for key in (key for key in keys if any(overlaps(key, one.key) for one in self.settings)):
            pair = self._with_all_rules.values, self._with_all_rules.below_user
            if not is_same_value(*(get_value(one, key, find_default(one, key)) for one in pair)):
                return key
        return None

    def apply_anchors(self, merged: Merged) -> Merged:
        """Return merged values in which each relative path, plug-in and model's name has its stored form."""
        values = copy_values(merged.values)
        for anchor in (one for one in self.anchors if get_value(merged.values, one.key) == one.written):
            for key, value in anchor.values.items():
                yaml_model._set(values, key, value)
        return replace(merged, values=values)

    def locate(self, key: str) -> str:
        """Return `path:line` of a dotted key in the recipe's file, or in a file that it includes."""
        file = self.layers.file
        return locate_key(file.text, file.path, file.included, key)

    @cached_property
    def _with_all_rules(self) -> Merged:
        return self._merge_with_fit(())

    def _merge_with_fit(self, left_out: Collection[str]) -> Merged:
        base, fitted = self.layers.recommendations, []
        for name in (name for name in self.parts if name not in left_out):
            final = {key: one for key, one in self.parts[name].items() if one not in (GPUS, READINGS)}
            fitted += make_settings(final, f"fit: rule {name}")
        recommended = make_settings(base.values, f"{base.model}/{FINETUNE_FILE}") if base else []
        adapted = make_settings(self.layers.adaptations, "fit")
        return self._merge([Layer("base model", recommended), Layer("fit", [*fitted, *adapted])])

    def _merge(self, automatic: Sequence[Layer]) -> Merged:
        earlier = [
            one for one in self.layers.settings if not any(is_within(one.key, new.key) for new in self.given)
        ]
        # With `fit.sources`, a placeholder stands for no `t2i` source. A frozen recipe has it in its file.
        has_placeholder = "sources.t2i" in self.layers.adaptations or get_value(
            self.written, "sources.t2i.parts.placeholder"
        )
        earlier, new = (
            [
                one
                for one in settings
                if not (has_placeholder and (one.key, one.value) == ("sources.t2i", None))
            ]
            for settings in (earlier, self.given)
        )
        own = Layer("user", earlier), Layer("user", new, is_new=True)
        return merge(
            self.written,
            [Layer("file", self.layers.file.kept), *automatic, *own],
            keeps_default_entries(self.written, self.home_file.recipe_format),
            KeptDefaults(self.home_file.defaults, self.layers.file.defaults),
        )
