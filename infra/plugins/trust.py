"""Which plug-ins this user has named, so that a home from elsewhere runs no code by being opened.

A home stores its recipe, and commands use that one if they are given none. The record of what was named is
therefore kept outside of all homes, in the user's state folder.
"""

from __future__ import annotations

import hashlib
import os
import pkgutil
from contextlib import suppress
from pathlib import Path
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.manifest import digest
from nextscale.infra.plugins.settings import Plugin, plugins_in

_NAMED: set[Path] = set()
"""The marks of this process, for users whose state folder cannot be written."""


def trust(settings: Any) -> None:
    """Record that the user has named every plug-in of some settings."""
    for mark in (mark for _, plugin in plugins_in(settings) for mark in _marks(plugin)):
        _NAMED.add(mark)
        with suppress(OSError):
            mark.parent.mkdir(parents=True, exist_ok=True)
            mark.touch()


def is_trusted(plugin: Plugin) -> bool:
    """Whether the user has named it, with these options: at this place, or with these files at another."""
    return plugin._is_builtin or any(mark in _NAMED or os.path.exists(mark) for mark in _marks(plugin))


def require_trusted(settings: Any, recipe: str) -> None:
    """Refuse plug-ins that only the stored `recipe` of a home names.

    Raises:
        UserError: there is one.
    """
    for _, plugin in plugins_in(settings):
        if not is_trusted(plugin):
            what = f"the home's recipe runs the plug-in {plugin.target}, which you have not run here"
            raise UserError(what, recipe, "If you trust its code, name the recipe once with --recipe")
    trust(settings)  # it may be moved after an edit, or edited after a move


def _marks(plugin: Plugin) -> list[Path]:
    if plugin._is_builtin:
        return []
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    known_by: list[Any] = [plugin.code.folder if plugin.code else None]
    if source := plugin.source():
        files = {path: hashlib.sha256(data).hexdigest() for path, data in source.files.items()}
        known_by.append([files, [] if source.is_installed else _modules_in(source.root)])
    names = (digest([plugin.target, plugin.options, one]) for one in known_by)
    return [state / "nextscale" / "plugins" / name[:32] for name in names]


def _modules_in(folder: Path) -> list[str]:
    """What else a plug-in's folder offers to import: a library would take it for the module of that name."""
    return sorted(one.name for one in pkgutil.iter_modules([str(folder)]))
