"""A mypy plugin that has the top-level folders checked as the subpackages of `nextscale`.

mypy names a module after its path and ignores `__path__`, so this lays the package out in its `mypy_path`.
"""

from contextlib import suppress
from pathlib import Path

from mypy.nodes import MypyFile
from mypy.options import Options
from mypy.plugin import Plugin

_ROOT = Path(__file__).parents[1]
_LAYERS = ("assets", "infra", "jobs", "model", "pipelines")


class _Layers(Plugin):
    def __init__(self, options: Options) -> None:
        super().__init__(options)
        package = _ROOT / ".mypy_cache/layers/nextscale"
        package.mkdir(parents=True, exist_ok=True)
        for target in (*_LAYERS, "src/nextscale/__init__.py"):
            with suppress(FileExistsError):
                (package / Path(target).name).symlink_to(f"../../../{target}")
        files = sorted(file.relative_to(_ROOT) for layer in _LAYERS for file in (_ROOT / layer).rglob("*.py"))
        names = (".".join(file.with_suffix("").parts).removesuffix(".__init__") for file in files)
        self._checked = [f"nextscale.{name}" for name in names]

    def get_additional_deps(self, file: MypyFile) -> list[tuple[int, str, int]]:
        """Every module is checked, even if nothing imports it: as an import of a file that nothing needs."""
        return [(10, module, -1) for module in self._checked] if file.fullname == "_nextscale_finder" else []

    def report_config_data(self, context: object) -> list[str] | None:
        """A new file invalidates the cached imports."""
        return self._checked if getattr(context, "id", None) == "_nextscale_finder" else None


def plugin(_version: str) -> type[Plugin]:
    """What mypy calls."""
    return _Layers
