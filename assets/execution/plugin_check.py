"""This module checks that plug-ins are trusted and can be imported, before their stages start."""

from __future__ import annotations

import os
from collections.abc import Sequence
from itertools import dropwhile
from typing import Any

from nextscale.assets.execution.model_check import settings_of
from nextscale.assets.home.history.recipes import CURRENT
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.files import storage
from nextscale.infra.plugins.host import Host
from nextscale.infra.plugins.settings import plugins_in
from nextscale.infra.plugins.trust import require_trusted


def require_trusted_plugins(project: Project, settings: Any) -> None:
    """Raise a `UserError` if a job's settings include a plug-in that the user has not trusted.

    A plug-in is untrusted if only the home's stored recipe names it, and the user has never named it.
    """
    # Without a stored recipe, the user must have supplied the recipe.
    if storage.exists(stored := storage.join(project.home, CURRENT)):
        require_trusted(settings, stored)


def check_plugins_of(project: Project, assets: Sequence[JobAsset]) -> None:
    """Import the plug-ins that would otherwise fail only after a training, such as rewards.

    The import is skipped for a cluster, whose libraries this machine may lack. Plug-in classes are not
    instantiated, because they may need a GPU.

    Raises:
        UserError: a plug-in is not trusted, cannot be imported, or rejects an option.
    """
    late = [one for one in dropwhile(lambda one: not one.is_training, assets) if one is not assets[0]]
    plugins = [plugin for _, plugin in plugins_in(settings_of(project, late))]
    if not plugins:
        return
    require_trusted_plugins(project, plugins)
    if project.recipe.launcher == "in_process" and not os.environ.get("RAY_ADDRESS"):
        for plugin in {one.model_dump_json(): one for one in plugins}.values():
            Host(plugin, only_imports=True).close()
