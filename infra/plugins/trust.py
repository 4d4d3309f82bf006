"""Record which plug-ins the user has run, so that opening a home from elsewhere runs no unknown code.

A home stores its recipe, and commands use the stored recipe if they are given none. A plug-in becomes trusted
when the user names it in a recipe of their own. The marker files that record this are kept outside all homes,
in the user's state folder.
"""

from __future__ import annotations

import hashlib
import os
import pkgutil
from contextlib import suppress
from pathlib import Path
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.plugins.settings import Plugin, plugins_in

_TRUSTED_MARKERS: set[Path] = set()
"""The paths of the marker files with which this process has recorded that the user trusts a plug-in.

The paths are also kept in memory, in case the files cannot be written to the user's state folder.
"""

_SCENE_GENERATORS = (
    "nextscale.jobs.sample_data.scenes.source:dialogues",
    "nextscale.jobs.scenes.source:dialogues",
)
"""The names of the package's own source plug-in, which shipped recipes use. It only renders shapes."""


def trust(settings: Any) -> None:
    """Mark every plug-in in the settings as trusted by this user, for this and later processes."""
    for mark in (mark for _, plugin in plugins_in(settings) for mark in _marker_paths(plugin)):
        _TRUSTED_MARKERS.add(mark)
        with suppress(OSError):
            mark.parent.mkdir(parents=True, exist_ok=True)
            mark.touch()


def is_trusted(plugin: Plugin) -> bool:
    """Return whether a plug-in is built in, or the user has trusted it before with the same options.

    A trusted plug-in must be in the same folder as before, or have the same files.
    """
    is_own = plugin.target in _SCENE_GENERATORS and plugin.code is None
    return (
        is_own
        or plugin._is_builtin
        or any(mark in _TRUSTED_MARKERS or os.path.exists(mark) for mark in _marker_paths(plugin))
    )


def require_trusted(settings: Any, recipe: str) -> None:
    """Raise an error if the settings contain a plug-in that the user has not trusted.

    `recipe` is the location of the home's stored recipe, for the message.

    Raises:
        UserError: a plug-in is not trusted.
    """
    for _, plugin in plugins_in(settings):
        if not is_trusted(plugin):
            what = f"the home's recipe runs the plug-in {plugin.target}, which you have not run here"
            raise UserError(what, recipe, "If you trust its code, name the recipe once with --recipe")
    renew_trust(settings)


def renew_trust(settings: Any) -> None:
    """Mark the trusted plug-ins in the settings again, with their present folder and files.

    A plug-in then stays trusted through an edit followed by a move, or the reverse.
    """
    trust([plugin for _, plugin in plugins_in(settings) if is_trusted(plugin)])


def _marker_paths(plugin: Plugin) -> list[Path]:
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
    """Return the names of all importable modules in a plug-in's folder.

    They matter for trust, because such a module would shadow an installed module of the same name.
    """
    return sorted(one.name for one in pkgutil.iter_modules([str(folder)]))
