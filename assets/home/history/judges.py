"""This module describes the reward models of reinforcement learning for `nextscale run` and `status`."""

from __future__ import annotations

from collections.abc import Iterator

from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.history.recipes import read_archived
from nextscale.assets.home.project import Project
from nextscale.jobs.reinforce.judge_identity import addresses, identity, read_judge_urls
from nextscale.jobs.reinforce.settings import PluginReward, ServedReward


def describe_judges(project: Project, folder: str | None) -> Iterator[str]:
    """Yield a line that identifies each external reward model or plug-in in the recipe.

    Also yield a warning if the training in `folder` queried a reward model at a different address.
    """
    section, vlm = project.recipe.reinforcement, project.recipe.vlm
    if section is None:
        return
    now = addresses(section, vlm)
    then = _read_queried_addresses(project, folder) if folder and now else {}
    for name, reward in section.rewards.items():
        if name not in now and not isinstance(reward, PluginReward):
            continue
        yield f"reward {name}: {identity(reward, vlm)}" + (f", at {now[name]}" if name in now else "")
        # A declared version identifies the reward model, whatever its address.
        if (
            name in now
            and name in then
            and then[name] != [now[name]]
            and not getattr(reward, "version", None)
        ):
            key = f"reinforcement.rewards.{name}.version" if isinstance(reward, ServedReward) else "vlm.model"
            yield (
                f"warning: training/rl keeps what it learnt from {' and '.join(then[name])}, since an "
                f"address does not identify a reward model. If {now[name]} is a new one, set {key} "
                "to train again"
            )


def _read_queried_addresses(project: Project, folder: str) -> dict[str, list[str]]:
    """Return the addresses that the training in `folder` queried for each reward, by the reward's name."""
    if (noted := read_judge_urls(folder)) or not project.find_manifest(folder):
        return noted
    # Without a record of the addresses, read them from the archived recipe.
    origin = find_origin(project, folder)
    recipe = read_archived(project.home, origin.recipe) if origin else None
    if recipe is None or recipe.reinforcement is None:
        return {}
    return {name: [url] for name, url in addresses(recipe.reinforcement, recipe.vlm).items()}
