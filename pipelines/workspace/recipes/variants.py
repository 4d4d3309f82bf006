"""Expand a recipe into its runs: the baseline and each variant, once for each seed.

A variant's overrides apply to the recipe as a home stores it, with every default spelt out. A variant
therefore means the same whether the recipe comes from its file or from the home. Runs share the outputs whose
fingerprints are equal.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel, TypeAdapter

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.layers import RecipeFile
from nextscale.assets.home.history.recipes import CURRENT, _unset_gpu_keys
from nextscale.assets.partitions import SEPARATOR
from nextscale.infra.config import yaml_model
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.notices import warn
from nextscale.infra.plugins.settings import plugins_in
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import SET, Layer, make_settings, merge
from nextscale.jobs.recipe.variants_section import BASELINE
from nextscale.pipelines.workspace.recipes.added_stages import complete_added_stages
from nextscale.pipelines.workspace.recipes.anchoring import anchor_paths, find_start_names
from nextscale.pipelines.workspace.recipes.base_models import read_base_models
from nextscale.pipelines.workspace.recipes.validation import derive_values, rename_starts, validate_model


@dataclass(frozen=True)
class Run:
    """One run of an ablation: the recipe of a variant or of the baseline, with a single seed."""

    variant: str
    recipe: Recipe

    @property
    def title(self) -> str:
        """The run's display name, such as `two_heads, seed 1`."""
        return f"{self.variant}, seed {self.recipe.training_seed}"


def runs_of(recipe: Recipe, home: str) -> list[Run]:
    """Return one run for each combination of seed and variant, starting with the baseline.

    The runs are ordered by seed, so that all variants can be compared early.

    Raises:
        UserError: a variant is not valid.
    """
    path = storage.join(home, CURRENT)
    recipes = {BASELINE: recipe} | {name: _variant(recipe, name, path, home) for name in recipe.variants}
    return [
        Run(name, one.model_copy(update={"seeds": seeds, "variants": {}}))
        for seeds in [[seed] for seed in recipe.seeds] or [[]]
        for name, one in recipes.items()
    ]


def with_checked_variants(recipe: Recipe, path: str, home: str, before: Recipe | None) -> Recipe:
    """Validate a recipe's variants, and return the recipe with their paths and plug-ins made absolute.

    Args:
        path: the file that the recipe was read from.
        before: the home's stored recipe, or None for a new home.

    Raises:
        UserError: a variant is not valid, or has the same outputs as the baseline or another variant.
    """
    if not recipe.variants:
        return recipe
    seen, variants = {"the baseline": _collect_fingerprint_inputs(recipe)}, deepcopy(recipe.variants)
    for name, changes in variants.items():
        written = _variant(recipe, name, path, home)
        variant = anchor_paths(written, home, before)
        outputs = _collect_fingerprint_inputs(variant)
        if same := next((other for other, theirs in seen.items() if theirs == outputs), None):
            fix = "Remove it, or change a setting that affects a result"
            raise UserError(
                f"variants.{name}: has the same outputs as {same}", _locate_variant(path, name), fix
            )
        seen[name] = outputs
        for key in changes:
            value = _at(variant, key)
            # A model's name is replaced too, because the user may rename the model.
            if value != _at(written, key) or any(plugins_in(value)) or key.endswith(".start_from"):
                changes[key] = TypeAdapter(Any).dump_python(value, mode="json", exclude_unset=True)
    return recipe.model_copy(update={"variants": variants})


def own_assets(runs: Sequence[Run]) -> list[set[str]]:
    """Return, for each run, the keys of the assets that it cannot reuse from an earlier run in the list.

    Two runs share an asset if its settings and inputs are equal.
    """
    seen: list[object] = []
    own = []
    for run in runs:
        (sources, assets), numbers, before = (
            _collect_fingerprint_inputs(run.recipe),
            dict[str, int](),
            len(seen),
        )
        for key, (inputs, *settings) in assets.items():
            # An input that is not an asset of the recipe is raw data, such as `raw/t2i`.
            made_from = [numbers.get(one, sources.get(one.removeprefix("raw/"))) for one in inputs]
            if (identity := (key, settings, made_from)) not in seen:
                seen.append(identity)
            numbers[key] = seen.index(identity)
        own.append({key for key, number in numbers.items() if number >= before})
    return own


def differences(baseline: Recipe, variant: Recipe) -> dict[str, tuple[Any, Any]]:
    """Return the settings that differ between two recipes, as `dotted key: (baseline, variant)` values.

    This includes settings that differ only as a side effect of another setting.
    """

    def compare(key: str, one: Any, other: Any) -> Iterator[tuple[str, tuple[Any, Any]]]:
        if isinstance(one, dict) and isinstance(other, dict):
            for name in one | other:
                yield from compare(f"{key}.{name}", one.get(name), other.get(name))
        elif one != other:
            yield key.removeprefix("."), (one, other)

    found = dict(compare("", _values(baseline), _values(variant)))
    orders = list(baseline.stages), list(variant.stages)
    return found if orders[0] == orders[1] else {"stages": orders} | found


def _values(recipe: Recipe) -> dict[str, Any]:
    return recipe.model_dump(mode="json", exclude=_unset_gpu_keys(recipe) | {"variants": True})


def apply_changes(recipe: Recipe, changes: dict[str, Any], path: str, home: str) -> Recipe:
    """Return a stored recipe with new values for some dotted keys. `path` is the recipe's file.

    Raises:
        UserError: the changed recipe is not valid.
    """
    layer = Layer("user", make_settings(changes, SET), is_new=True)
    merged = merge(_values(recipe), [layer], keeps_defaults=False)
    values = derive_values(merged, read_base_models(merged, home))
    for notice in complete_added_stages(values, merged):
        warn(notice)
    # Plug-ins that appear in `written` are looked for next to the recipe file.
    context = {"path": path, "written": [merged.written, [one.value for one in layer.settings]]}
    values = rename_starts(values, find_start_names(home, values))
    changed = validate_model(Recipe, values, merged, RecipeFile(path=path, text="{}"), context)
    job_assets(changed)
    return changed


def _variant(recipe: Recipe, name: str, path: str, home: str) -> Recipe:
    try:
        return apply_changes(recipe, recipe.variants[name], path, home)
    except UserError as error:
        raise UserError(f"variants.{name}: {error.what}", _locate_variant(path, name), error.fix) from error


def _locate_variant(path: str, name: str) -> str:
    """Return a variant's `file:line` for error messages, or `--set` if the file does not define it."""
    if storage.is_remote(path) or not storage.exists(path):
        return path
    node, written = yaml_model._parse(yaml_model._read(path), path)
    is_written = name in (written.get("variants") or ())
    return f"{path}:{yaml_model._line(node, ['variants', name])}" if is_written else "--set"


def _collect_fingerprint_inputs(recipe: Recipe) -> tuple[dict[str, Any], dict[str, tuple[Any, ...]]]:
    """Return everything that determines a recipe's fingerprints: sources, and assets' inputs and settings."""
    model = recipe.model
    if model.preset and not any(stage.start_from for stage in recipe.stages.values()):
        # A null option inherits the initial model's value. Without an initial model, null means off.
        recipe = recipe.model_copy(update={"model": model.without_options_that_are_off()})
    assets = {
        asset.key: (
            asset.inputs,
            asset.drops,
            asset.levels_read,
            [asset.compared_settings(recipe, f"{SEPARATOR}{level}") for level in asset.levels]
            or asset.compared_settings(recipe, None),
        )
        for asset in job_assets(recipe)
    }
    return recipe.sources.model_dump(), assets


def _at(recipe: Recipe, key: str) -> Any:
    node: Any = recipe
    for name in key.split("."):
        node = dict(node).get(name) if isinstance(node, BaseModel | dict) else None
    return node
