"""Register nextscale's classes with transformers, whichever of the two packages is imported first.

Importing transformers takes seconds, and most commands do not need it. Each class is therefore registered
only once the module that keeps its registry has been imported by someone else.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

_REGISTRIES = {
    "transformers.models.auto.configuration_auto": "register_config",
    "transformers.models.auto.modeling_auto": "register_model",
    "transformers.models.auto.processing_auto": "register_processor",
}
"""The function of `config.py` to call with each module of transformers."""


def register_on_import() -> None:
    """Register the classes with the modules that are imported already, and with the others when they are."""
    for name in _REGISTRIES:
        if name in sys.modules:
            _register(sys.modules[name])
    sys.meta_path.insert(0, _RegistryFinder)


def _register(module: ModuleType) -> None:
    getattr(import_module("nextscale.model.auto.config"), _REGISTRIES[module.__name__])(module)


class _RegistryFinder:
    """An import hook that finds a registry's module as usual, and registers a class once it has run."""

    @staticmethod
    def find_spec(
        name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in _REGISTRIES or not (spec := PathFinder.find_spec(name, path, target)):
            return None
        loader: Any = spec.loader
        execute = loader.exec_module

        def execute_and_register(module: ModuleType) -> None:
            execute(module)
            _register(module)

        loader.exec_module = execute_and_register
        return spec
