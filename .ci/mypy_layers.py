"""A mypy plugin that makes mypy check the top-level folders as subpackages of `nextscale`.

mypy names a module after its path and ignores `__path__`. The plugin therefore builds the `nextscale` package
from symlinks in `.mypy_cache/layers`, which is mypy's `mypy_path`.
"""

from contextlib import suppress
from pathlib import Path

from mypy.nodes import MypyFile
from mypy.options import Options
from mypy.plugin import Plugin

_ROOT = Path(__file__).parents[1]
_LAYERS = ("assets", "infra", "jobs", "model", "pipelines")
_ANCHOR = "train_minimal"
"""A module among mypy's `files` that the package does not import."""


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
        """Add every module of the package as a dependency of `_ANCHOR`, so that mypy checks it.

        This covers modules that nothing imports.
        """
        return [(10, module, -1) for module in self._checked] if file.fullname == _ANCHOR else []

    def report_config_data(self, context: object) -> list[str] | None:
        """Return the module list as cache data for `_ANCHOR`, and None for other modules.

        Adding a file changes the list, which invalidates the dependencies that mypy has cached.
        """
        return self._checked if getattr(context, "id", None) == _ANCHOR else None


def plugin(_version: str) -> type[Plugin]:
    """Return the plugin class. This is the entry point that mypy calls when it loads the plugin."""
    return _Layers
