"""Send a plug-in's files to the workers, as a zip file under `recipes/plugins/` in the home.

The archives are never deleted, because they record the source code that each output was made with.
"""

from __future__ import annotations

import ast
import hashlib
import io
import os
import zipfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.plugins.settings import Plugin, map_plugins
from nextscale.infra.plugins.source import Source, is_file
from nextscale.infra.plugins.source_slice import parse_module

MAX_DATA_BYTES = 10_000_000
"""The maximum total size in bytes of the data (non-Python) files in a plug-in's archive."""


def archive_plugins[T](home: str, settings: T) -> T:
    """Archive the files of every plug-in in `settings` in the home, and return settings that point to them.

    A job can then load the plug-ins on any machine that can read the home.

    Raises:
        UserError: the files of a plug-in are missing, or were edited after the recipe was read.
    """
    return map_plugins(settings, partial(_archive_plugin, home))


def _archive_plugin(home: str, plugin: Plugin) -> Plugin:
    if plugin.code is None:
        return plugin  # The plug-in is installed only on the workers.
    name = hashlib.sha256(plugin.target.encode()).hexdigest()[:8]
    uri = storage.join(home, "recipes/plugins", f"{plugin.code.checksum}-{name}.zip")
    source = plugin.source()
    if source and source.checksum == plugin.code.checksum:
        if storage.find_bytes(uri) != (data := _zip_source(source)):
            storage.publish_bytes(uri, data)
    elif source is None or not storage.exists(uri):
        where = os.path.join(plugin.code.folder or "", plugin.target)
        if source is None:
            raise UserError("the plug-in is missing", where, "Restore it, or name the recipe with --recipe")
        raise UserError("the plug-in was edited after the recipe was read", where, "Run the command again")
    return plugin.model_copy(update={"code": plugin.code.model_copy(update={"archive": uri})})


def prepare_import_root(plugin: Plugin, spare: Path) -> Path | None:
    """Return the local folder to import a plug-in from, or None if the plug-in is an installed package.

    The original folder is used if this machine has the same source code, since the plug-in may read large
    files next to it. Otherwise the plug-in's archive is unpacked into the folder `spare`.

    Raises:
        UserError: neither matching source files nor an archive exist.
    """
    source, code = plugin.source(), plugin.code
    if source and (code is None or source.checksum == code.checksum):
        return None if source.is_installed else source.root
    if code and code.archive:
        with zipfile.ZipFile(io.BytesIO(storage.read_bytes(code.archive))) as archive:
            archive.extractall(spare)
        return spare
    if code is None and not is_file(plugin.target):
        return None
    what = "was edited after the recipe was read" if source else "is missing"
    raise UserError(f"the plug-in {what}", plugin.target, "Check the file, and run the command again")


def _zip_source(source: Source) -> bytes:
    files, room = dict(source.files), MAX_DATA_BYTES
    for path in sorted(set(_data_files(source)), key=lambda one: (one.stat().st_size, one)):
        if (room := room - path.stat().st_size) >= 0 and os.access(path, os.R_OK):
            files.setdefault(path.relative_to(source.root).as_posix(), path.read_bytes())
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data in sorted(files.items()):
            # A bare ZipInfo has a fixed date, so the bytes are reproducible.
            archive.writestr(zipfile.ZipInfo(name), data)
    return buffer.getvalue()


def _data_files(source: Source) -> Iterator[Path]:
    """Yield the files whose relative paths appear as string literals in a plug-in's source code.

    Only files in or below the folder of the module count. Hidden files are skipped.
    """
    for name, data in source.files.items():
        tree = parse_module(data.decode(errors="replace").removeprefix("\ufeff"))
        nodes = ast.walk(tree) if tree else ()
        texts = {one.value for one in nodes if isinstance(one, ast.Constant) and isinstance(one.value, str)}
        below = [text for text in texts if all(part and part[0] != "." for part in text.split("/"))]
        here = (source.root / name).parent
        # Also look one level down, in folders named by a separate literal: `here / "data" / "words.txt"`.
        folders = [here, *(here / text for text in below if os.path.isdir(here / text))]
        yield from (folder / text for folder in folders for text in below if os.path.isfile(folder / text))
