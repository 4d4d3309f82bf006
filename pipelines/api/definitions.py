"""A recipe's definitions for somebody else's Dagster project."""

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
from nextscale.pipelines.api.host_process import as_guest
from nextscale.pipelines.build_definitions import build_definitions
from nextscale.pipelines.workspace.home import Workspace


def definitions(
    read: Callable[[], Workspace], key_prefix: str | Sequence[str] | None, pools: Mapping[str, str] | None
) -> dg.Definitions:
    """See `nextscale.Project.definitions`; `read` gives the recipe as it is at the time.

    Raises:
        UserError: the prefix is no valid name, or there is no such pool.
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
    """What `Project.run` does around its steps. With the recipe in the home, `nextscale.load` can use it."""
    with as_guest():
        workspace.keep_recipe()
        yield
