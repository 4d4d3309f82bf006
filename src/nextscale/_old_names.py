"""Keep the import names of earlier releases working, with a deprecation warning.

An old name gives the same module object as the current name. For example, `jobs.readers` (0.1.0) and
`nextscale.jobs.readers` (0.1.1) are both `nextscale.jobs.common.formats.token_readers`. `moved.json` lists
what has moved, as `{old module: {new module: [names]}}`. The value `"*"` means that the whole module has
moved, or the package with everything in it. A module that an entry names may have moved again since.
"""

from __future__ import annotations

import json
import os
import sys
import warnings
from collections.abc import Collection, Sequence
from functools import cache
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, cast

_TABLE = json.loads(Path(__file__).with_name("moved.json").read_bytes())
_MODULES = {old: new for old, homes in _TABLE.items() for new, names in homes.items() if names == "*"}
_NAMES = {
    old: {name: new for new, names in homes.items() if names != "*" for name in names}
    for old, homes in _TABLE.items()
}


def install() -> None:
    """Install the import hook that resolves the module names of earlier releases."""
    if _FINDER not in sys.meta_path:
        # The hook must come first, or Python would load the files of a forwarded package a second time, under
        # the old name.
        sys.meta_path.insert(0, _FINDER)


def resolve_current_name(name: str) -> str:
    """Return the current full name of a module, given its name in any release."""
    return f"nextscale.{_follow_moves(name.removeprefix('nextscale.'))}"


def find_moved_names(module: str) -> dict[str, str]:
    """Return the names that have moved out of a module, each with the full name of its new module."""
    return _index_moved_names().get(resolve_current_name(module), {})


@cache
def _follow_moves(name: str) -> str:
    """Return the current name of a module. Both names lack the prefix `nextscale.`."""
    parent, _, child = name.rpartition(".")
    if not parent:
        return name
    # Packages are compared by their current names, because Python looks up `from old_package import child`
    # under the name that the package has today.
    parent = _follow_moves(parent)
    for old_parent, new in _index_moved_modules().get(child, ()):
        if _follow_moves(old_parent) == parent:
            return _follow_moves(new)
    return f"{parent}.{child}"


@cache
def _index_moved_modules() -> dict[str, list[tuple[str, str]]]:
    """Return the old package and the new name of each moved module, by the last part of its old name."""
    index: dict[str, list[tuple[str, str]]] = {}
    for old, new in _MODULES.items():
        parent, _, child = old.rpartition(".")
        index.setdefault(child, []).append((parent, new))
    return index


@cache
def _index_moved_names() -> dict[str, dict[str, str]]:
    """Return `_NAMES` with the current full name of every module."""
    index: dict[str, dict[str, str]] = {}
    for old, homes in _NAMES.items():
        for name, home in homes.items():
            index.setdefault(resolve_current_name(old), {})[name] = resolve_current_name(home)
    return index


@cache
def _list_former_parents() -> frozenset[str]:
    """Return the current full names of the packages that a module has moved out of."""
    return frozenset(resolve_current_name(old.rpartition(".")[0]) for old in _MODULES)


def forward(name: str) -> None:
    """Make the import of the old module `name`, which is in progress, return the current module, and warn."""
    _warn(name, resolve_current_name(name), stacklevel=4)
    if "." not in name:
        install()
        _share_source_with_children()
    _register(name, import_module(resolve_current_name(name)))


def _warn(old: str, new: str, stacklevel: int) -> None:
    warnings.warn(f"{old} is deprecated: use {new}", DeprecationWarning, stacklevel=stacklevel)


def _share_source_with_children() -> None:
    """Add the checkout's `src` folder to PYTHONPATH if it was just added to this process's `sys.path`.

    An editable install of 0.1.0 does not know that folder, so child processes would not find `nextscale`.
    """
    if sys.path[-1] == (source := str(Path(__file__).parents[1])) and source.endswith("src"):
        known = os.environ.get("PYTHONPATH", "").split(os.pathsep)
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, dict.fromkeys([*known, source])))


def _register(name: str, module: ModuleType) -> None:
    """Register a module in `sys.modules` under its old name, and forward the names that have moved out of it.

    Submodules that no longer exist are replaced by stand-ins that forward their names too.
    """
    sys.modules[name] = module
    left = (old for old in _NAMES.keys() - _MODULES.keys() if old.startswith(f"{name}."))
    below = {old.removeprefix(f"{name}.").partition(".")[0] for old in left}
    gone = {child for child in below if not _has_submodule(module, child)}
    # Register the stand-ins now. Importing one later would set it as an attribute of the module, and replace
    # a function of the same name.
    for child in gone:
        _register(f"{name}.{child}", module_from_spec(ModuleSpec(f"{name}.{child}", None)))
    _forward_names(name, module, gone)


def _forward_names(name: str, module: ModuleType, gone: Collection[str] = ()) -> None:
    """Add a `__getattr__` to a module that lazily imports the names that have moved to other modules.

    `gone` lists the former submodules, which resolve to their stand-ins.
    """
    homes, own = find_moved_names(name), vars(module).get("__getattr__")
    is_former_parent = module.__name__ in _list_former_parents()

    def find(attribute: str) -> object:
        if attribute in homes:
            _warn(f"{name}.{attribute}", f"{homes[attribute]}.{attribute}", stacklevel=3)
            return getattr(import_module(homes[attribute]), attribute)
        if attribute == "__all__" and homes:  # `import *` reads this.
            return [one for one in (*vars(module), *homes) if not one.startswith("_")]
        if attribute in gone:
            return sys.modules[f"{name}.{attribute}"]
        # A program may use `package.module` although only another module has imported it.
        if (new := resolve_current_name(old := f"{module.__name__}.{attribute}")) != old and is_former_parent:
            _warn(f"{name}.{attribute}", new, stacklevel=3)
            return vars(module).setdefault(attribute, import_module(new))
        if own:
            return own(attribute)
        raise AttributeError(f"module {module.__name__!r} has no attribute {attribute!r}")

    if homes or gone or is_former_parent:
        vars(module)["__getattr__"] = find


def _has_submodule(module: ModuleType, child: str) -> bool:
    # An update can leave behind a folder that holds only `__pycache__`. Its spec has no origin.
    spec = find_spec(f"{module.__name__}.{child}") if "__path__" in vars(module) else None
    return bool(spec and spec.origin)


class _WithForwards(SourceFileLoader):
    """The loader for a module that still exists, which also forwards the names that have moved out of it."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _forward_names(module.__name__, module)


class _Finder(Loader):
    """The import hook that redirects moved modules, and modules of 0.1.0 packages, to their current names."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, _target: object = None
    ) -> ModuleSpec | None:
        parent = name.rpartition(".")[0]
        has_moved = name.startswith("nextscale.") and resolve_current_name(name) != name
        if (
            not has_moved
            and name.startswith("nextscale.")
            and (name in _list_former_parents() or find_moved_names(name))
        ):
            if (spec := PathFinder.find_spec(name, path)) and isinstance(spec.loader, SourceFileLoader):
                spec.loader = _WithForwards(name, spec.loader.path)
            return spec
        parent_name = str(getattr(sys.modules.get(parent), "__name__", ""))
        if not has_moved and (parent_name == parent or not parent_name.startswith("nextscale.")):
            return None
        new = find_spec(resolve_current_name(name))
        return new and ModuleSpec(name, self, origin=new.origin)

    def create_module(self, spec: ModuleSpec) -> None:
        # Import before the old name enters `sys.modules`, where other threads would find an empty module.
        import_module(resolve_current_name(spec.name))

    def exec_module(self, module: ModuleType) -> None:
        forward(module.__name__)

    def get_code(self, name: str) -> CodeType:
        """Return the code object of the current module, so that `python -m` works with an old name."""
        _warn(name, resolve_current_name(name), stacklevel=1)
        new = cast(Any, find_spec(resolve_current_name(name)))
        return cast(CodeType, new.loader.get_code(new.name))


_FINDER = _Finder()
