"""Decide which plug-ins of a recipe the user has named, and so trusts.

A home may come from a stranger, and its layers can name plug-ins that its current recipe does not show. Only
a file that the user names, and the settings of the present command, can therefore make a plug-in trusted.
"""

from __future__ import annotations

from nextscale.infra.plugins.settings import plugins_in
from nextscale.infra.plugins.trust import is_trusted, trust
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import Origin, is_same_value, is_within, overlaps
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft
from nextscale.pipelines.workspace.recipes.variants import runs_of


def trust_named_plugins(draft: Draft, recipe: Recipe) -> None:
    """Trust the plug-ins that the user has named, and trusted plug-ins whose options the user has changed."""

    def is_named(key: str) -> bool:
        origins = [one for inner, one in draft.merged.origins.items() if is_within(inner, key)]
        return bool(origins) and all(_is_from_user(draft, one) for one in origins)

    plugins, before = dict(plugins_in(recipe)), dict(plugins_in(draft.before))
    for key, plugin in plugins.items():
        was_trusted = key in before and before[key].target == plugin.target and is_trusted(before[key])
        if is_named(f"{key}.target") or (was_trusted and any(overlaps(one.key, key) for one in draft.given)):
            trust(plugin)
    if names := [name for name in recipe.variants if is_named(f"variants.{name}")]:
        for run in (run for run in runs_of(recipe, draft.home) if run.variant in names):
            trust(
                [
                    plugin
                    for key, plugin in plugins_in(run.recipe)
                    if key not in plugins or plugins[key].target != plugin.target or is_trusted(plugins[key])
                ]
            )


def _is_from_user(draft: Draft, origin: Origin) -> bool:
    """Return whether a value comes from the present command, or from a file of the user that it names."""
    if origin.layer.is_new or not draft.is_named or draft.user_file != draft.layers.file.path:
        return origin.layer.is_new
    if origin.layer.name != "fit" or origin.setting is None:
        return origin.layer.name in ("file", "default", "derived")
    # The values of a stored fit come from the home, so they count only if the file has them too.
    key, value = origin.setting.key, origin.setting.value
    return any(is_same_value(rule.values.get(key), value) for rule in draft.fit_section.rules.values())
