"""Make nextscale's subpackages importable by their 0.1.0 names, such as `jobs`, if those are free.

Every Python process in the environment imports this file at startup, through `nextscale_finder.pth`. It
therefore imports nothing but `sys` until it is needed.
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
        # Give precedence to finders that were added later, such as those of other editable installs.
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
