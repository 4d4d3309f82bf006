"""Build a recipe's Dagster definitions in a form that users can merge into their own Dagster project."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import dagster as dg

from nextscale.assets.execution.pools import CORES, GPU
from nextscale.assets.home.project import Project
from nextscale.assets.namespace import Namespace
from nextscale.infra.errors import UserError
from nextscale.pipelines.api.host_process import protect_host_process
from nextscale.pipelines.build_definitions import build_definitions
from nextscale.pipelines.workspace.home import Workspace


def definitions(
    read: Callable[[], Workspace], key_prefix: str | Sequence[str] | None, pools: Mapping[str, str] | None
) -> dg.Definitions:
    """Build a recipe's Dagster assets, jobs, sensors and schedules for `nextscale.Project.definitions`.

    Args:
        read: a function that returns the workspace with the recipe's current contents. It is called at each
            reload.
        key_prefix: a prefix for all asset keys and other names in Dagster.
        pools: new names for the concurrency pools `cores` and `gpu`.

    Raises:
        UserError: the prefix is not a valid name, or there is no such pool.
    """
    if unknown := sorted(set(pools or ()) - {CORES, GPU}):
        raise UserError(f"there is no pool {unknown[0]!r}", "pools", f"Use {CORES} or {GPU}")
    parts = key_prefix.split("/") if key_prefix and isinstance(key_prefix, str) else key_prefix or ()
    namespace = Namespace(tuple(parts), dict(pools or {}))

    def load() -> Project:
        workspace = read()
        step = partial(_step, workspace)
        return replace(workspace.project(), namespace=namespace, has_pages=False, around_step=step)

    return build_definitions(load)


@contextmanager
def _step(workspace: Workspace) -> Iterator[None]:
    """Store the recipe in the home before a Dagster step, and restore the process's state after it.

    The state, such as signal handlers and environment variables, is restored as in `Project.run`.
    `nextscale.load` needs the recipe in the home to find the trained model.
    """
    with protect_host_process():
        workspace.keep_recipe()
        yield
