"""Finds nextscale's packages by their names in 0.1.0, such as `jobs`, if nothing else has that name.

Every Python of the environment imports this at its start (`nextscale_finder.pth`), so it imports nothing.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType


class _Finder:
    def find_spec(self, name: str, _path: object = None, _target: object = None) -> "ModuleSpec | None":
        if name not in ("assets", "infra", "jobs", "model", "pipelines"):
            return None
        # Finders that were added later, such as those of other editable installs, also go first.
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, None)):
                return spec
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]

    def create_module(self, _spec: object) -> None:
        return None

    def exec_module(self, module: "ModuleType") -> None:
        from nextscale import _old_names

        _old_names.forward(module.__name__)


sys.meta_path.append(_Finder())
