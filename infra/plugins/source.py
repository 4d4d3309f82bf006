"""Find and hash the source code of a plug-in by parsing it, without importing it.

The source code is the target's module, and all modules that it imports, directly or indirectly, from its own
folder or package.
"""

from __future__ import annotations

import ast
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from importlib.util import decode_source, find_spec
from pathlib import Path

from nextscale.infra.outputs.manifest import digest
from nextscale.infra.plugins.source_slice import list_referenced_names, parse_module, slice_module

MAX_FILES = 200
"""The maximum number of files in a plug-in. Reading more on every command would take too long."""

TARGET_ALIASES = {
    "nextscale.jobs.scenes.source:dialogues": "nextscale.jobs.sample_data.scenes.source:dialogues"
}
"""The target to import for each alias. Stored and shipped recipes have the alias in their fingerprints."""


@dataclass(frozen=True)
class Source:
    """The source files of a plug-in, with their location and checksum."""

    target: str
    """The plug-in's target, such as `mine.py:name`, without any folder. The folder is in `root`."""
    root: Path
    """The folder from which the plug-in's modules are imported."""
    is_installed: bool
    files: dict[str, bytes]
    """The contents of all source files that the plug-in may import, keyed by their path relative to `root`.
    """
    checksum: str
    """The checksum of the source code that the plug-in's function or class depends on.

    Unrelated definitions and imports in the same module do not affect it.
    """


def is_file(target: str) -> bool:
    """Return whether a plug-in's target names a `.py` file rather than a module."""
    return target.rpartition(":")[0].endswith(".py")


def split_target(target: str) -> tuple[str, str]:
    """Split a target such as `mine.py:name` into the file or module, and the name of the object in it.

    Raises:
        ValueError: the target is malformed.
    """
    place, _, name = target.rpartition(":")
    names = name.split(".") + ([] if is_file(target) else place.split("."))
    if not all(one.isidentifier() for one in names) or "://" in place:
        raise ValueError(f"{target!r} is not of the form mine.py:name or my_package.module:name")
    return place, name


def find_source(target: str, folders: Sequence[str | None], has_version: bool = False) -> Source | None:
    """Read a target's source files from the first of `folders` that contains it, or return None.

    None in `folders` stands for the installed packages. With `has_version`, a target that imports more than
    `MAX_FILES` files also gives None.

    Raises:
        ValueError: the target is malformed, or has too many files and no version.
    """
    place, name = split_target(target)
    for folder in folders:
        if is_file(target):
            path = Path(os.path.abspath(os.path.join(folder or "", os.path.expanduser(place))))
            if folder is not None and os.path.isfile(path):
                return _read(f"{path.name}:{name}", path.parent, [path.name], None, has_version)
            continue
        top = place.partition(".")[0]
        installed = _installed_roots(top)
        for root in installed if folder is None else [Path(os.path.abspath(folder))]:
            if _file_of(root, place):
                entry = list(_files_of(root, place))
                return _read(target, root, entry, top if folder is None else None, has_version)
    return None


def _installed_roots(top: str) -> list[Path]:
    try:
        spec = find_spec(top)  # `find_spec` imports nothing for a name without a dot.
    except ImportError, ValueError:
        return []
    if spec is None:
        return []
    places = spec.submodule_search_locations or ([str(spec.origin)] if spec.has_location else [])
    return [Path(place).parent for place in places]


def _read(target: str, root: Path, entry: list[str], package: str | None, has_version: bool) -> Source | None:
    """Read a plug-in's source files and the files that they import, and return them with their checksum.

    `entry` lists the files to start from, and its last file defines the plug-in. For an installed `package`,
    only imports within that package are followed. Returns None if the files cannot be read.
    """
    try:
        files = _collect_imported_files(root, entry, package, {})
        if len(files) > MAX_FILES:
            if has_version:
                return None
            raise ValueError(f"{target} imports more than {MAX_FILES} files. Declare a `version` for it")
        used = _collect_used_source(
            root, entry, package, _decode_source(files[entry[-1]]), split_target(target)[1].partition(".")[0]
        )
    except OSError:
        return None
    checksum = digest({path: _decode_source(data) for path, data in used.items()})[:16]
    return Source(target, root, package is not None, files, checksum)


def _collect_used_source(
    root: Path, entry: list[str], package: str | None, text: str, name: str
) -> dict[str, bytes]:
    """Return the source files that the object `name` needs, with its own module cut down to the used parts.

    Files that import the target's module back may use more of its definitions, so those are kept too.
    """
    own, names = entry[-1], frozenset({name})
    while True:
        used = _collect_imported_files(root, entry, package, {own: slice_module(text, names).encode()})
        more = names.union(
            *(
                list_referenced_names(_decode_source(data))
                for path, data in used.items()
                if any(own in _files_of(root, module) for module in _list_imports(_decode_source(data), path))
            )
        )
        if more == names:
            return used
        names = more


def _collect_imported_files(
    root: Path, entry: list[str], package: str | None, given: dict[str, bytes]
) -> dict[str, bytes]:
    """Return the contents of the files in `entry` and of all files below `root` that they import, by path.

    Imports are followed recursively. The contents in `given` replace those on disk.
    """
    found: dict[str, bytes] = {}
    waiting = list(entry)
    while waiting and len(found) <= MAX_FILES:
        if (path := waiting.pop()) in found:
            continue
        found[path] = given[path] if path in given else (root / path).read_bytes()
        for module in _list_imports(_decode_source(found[path]), path):
            top = module.partition(".")[0]
            if package in (None, top) and top not in sys.builtin_module_names:
                waiting += _files_of(root, module)
    return dict(sorted(found.items()))


def _decode_source(data: bytes) -> str:
    """Decode Python source code, normalising its line endings so that hashes match on every system."""
    try:
        return decode_source(data)
    except SyntaxError, ValueError:
        return data.decode(errors="replace")


@lru_cache(maxsize=2 * MAX_FILES)
def _list_imports(text: str, path: str) -> tuple[str, ...]:
    """Return the absolute names of everything that a file imports, including imports inside functions.

    Some of the names may be objects rather than modules.
    """
    tree = parse_module(text)
    return tuple(name for node in (ast.walk(tree) if tree else ()) for name in _names(node, path))


def _names(node: ast.AST, path: str) -> Iterable[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        start = "." * node.level + (f"{node.module}." if node.module else "")
        return [_absolute(start + alias.name, path) for alias in node.names]
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("import_module", "__import__")):
        return [_absolute(str(one.value), path) for one in node.args[:1] if isinstance(one, ast.Constant)]
    if (
        isinstance(node, ast.Assign)
        and path.endswith("__init__.py")
        and ast.unparse(node.targets[0]) == "__all__"
    ):
        listed = (one.value for one in ast.walk(node) if isinstance(one, ast.Constant))
        # `import *` loads the submodules in `__all__`.
        return [_absolute(f".{name!s}", path) for name in listed]
    return []


def _absolute(name: str, path: str) -> str:
    """Resolve a possibly relative import name, as written in the file at `path`, to an absolute name."""
    level = len(name) - len(name.lstrip("."))
    return ".".join([*path.split("/")[:-level], name[level:]]) if level else name


def _files_of(root: Path, module: str) -> Iterator[str]:
    """Yield the files below `root` that importing a module runs: its parent packages, then its own file."""
    parts = module.split(".")
    for end in range(1, len(parts) + 1):
        if path := _file_of(root, ".".join(parts[:end])):
            yield path


def _file_of(root: Path, module: str) -> str | None:
    if not all(part.isidentifier() for part in module.split(".")):
        return None
    stem = module.replace(".", "/")
    return next((path for path in (f"{stem}/__init__.py", f"{stem}.py") if os.path.isfile(root / path)), None)
