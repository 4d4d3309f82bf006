"""Imports go down only, and what Dagster loads to draw the graph stays light."""

from __future__ import annotations

import ast
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

MAY_IMPORT: dict[str, set[str]] = {
    "model": set(),
    "infra": set(),
    "jobs": {"model", "infra"},
    "assets": {
        "infra",
        "jobs.*.rules",
        "jobs.*.settings",
        "jobs._model_checks",
        "jobs._pins",
        "jobs._recipe_formats",
        "jobs._shipped",
        "jobs.curate.pictures._thresholds",
        "jobs.images",
        "jobs.places",
        "jobs.recipe",
        "jobs.sources._captioned",
        "jobs.sources._uncounted",
        "jobs.sources.discover",
        "jobs.sources.places",
        "jobs.sources.shards",
        "jobs.tokenizer._sources",
        "jobs.vlm._review",
        "jobs.words",
    },
    "pipelines": {"assets", "infra", "jobs.*.settings", "jobs._shipped", "jobs.places", "jobs.recipe"},
    "bench": {"model", "infra", "jobs", "assets", "pipelines"},
}
"""Our modules that each floor may import, besides its own; a package stands for all in it."""

LATE_ALLOWED = {"pipelines/cli"}
"""Folders whose functions may import jobs when they run: commands that need a model or a drawing."""

SERVER = "pipelines/pages"
"""It may import any job: neither `--help` nor Dagster's definitions load it."""


def imported(path: Path, late: bool = True) -> set[str]:
    """Names of the modules a file imports; without `late`, only what importing the file loads."""
    tree = ast.parse(path.read_text())
    body = list(ast.walk(tree)) if late else _at_import(tree)
    found = set()
    for node in body:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: relative imports hide which floor is meant"
            found.add(str(node.module))
    return found


def _at_import(tree: ast.AST) -> list[ast.AST]:
    """Nodes outside of functions and of `if TYPE_CHECKING`."""
    found: list[ast.AST] = []
    for node in ast.iter_child_nodes(tree):
        guarded = isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)
        if not guarded and not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda):
            found += [node, *_at_import(node)]
    return found


def climbs(root: Path) -> list[str]:
    """Imports that go up, as `file imports module`."""
    problems = []
    for floor, allowed in MAY_IMPORT.items():
        for path in sorted((root / floor).rglob("*.py")):
            name = path.relative_to(root).as_posix()
            late = not any(name.startswith(folder) for folder in LATE_ALLOWED)
            more = {"jobs"} if name.startswith(SERVER) else set()
            for module in sorted(imported(path, late)):
                ours = module.removeprefix("nextscale.")
                if ours == module and module.split(".")[0] in MAY_IMPORT:
                    problems.append(f"{name} imports {module}: write nextscale.{module}")
                elif ours != module and not _within(ours, {floor, *allowed, *more}):
                    problems.append(f"{name} imports {module}")
    return problems


def _within(module: str, allowed: set[str]) -> bool:
    return any(fnmatch(module, name) or fnmatch(module, f"{name}.*") for name in allowed)


def test_no_import_goes_up() -> None:
    assert climbs(ROOT) == []


@pytest.mark.parametrize(
    ("file", "line", "problem"),
    [
        ("infra/storage.py", "from nextscale.jobs.recipe import Recipe", "imports nextscale.jobs.recipe"),
        ("model/scales.py", "import nextscale.infra.storage", "imports nextscale.infra.storage"),
        ("jobs/pack/run.py", "import nextscale.assets", "jobs/pack/run.py imports nextscale.assets"),
        ("assets/tokens.py", "def f():\n    from nextscale.jobs.extract.run import run", "jobs.extract.run"),
        ("assets/tokens.py", "from nextscale.pipelines.project import load_recipe", "pipelines.project"),
        ("pipelines/definitions.py", "from nextscale.model.text import load_text_tokenizer", "model.text"),
        ("jobs/pack/run.py", "from jobs.pack.plan import Plan", "write nextscale.jobs.pack.plan"),
    ],
)
def test_a_climbing_import_is_found(tmp_path: Path, file: str, line: str, problem: str) -> None:
    place = tmp_path / file
    place.parent.mkdir(parents=True)
    place.write_text(line)
    (found,) = climbs(tmp_path)
    assert problem in found


def test_imports_going_down_are_fine(tmp_path: Path) -> None:
    (tmp_path / "assets").mkdir()
    (tmp_path / "assets" / "x.py").write_text("import dagster\nfrom nextscale.infra.manifest import Output\n")
    assert climbs(tmp_path) == []


def test_what_dagster_loads_is_light() -> None:
    modules = (
        "infra.launch",
        "jobs.semantic.settings",
        "jobs.recipe",
        "pipelines.definitions",
        "pipelines.pages.server",
    )
    heavy = ("torch", "ray", "cv2", "av", "transformers", "deepspeed")
    loaded = f"*[m for m in {heavy!r} if m in sys.modules]"
    code = "import sys" + "".join(f"; import nextscale.{m}; print({m!r}, {loaded})" for m in modules)
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert tuple(done.stdout.splitlines()) == modules


def test_model_needs_only_torch_and_friends() -> None:
    allowed = {"torch", "transformers", "safetensors", "tokenizers", "numpy", "nextscale", "regex"}
    allowed |= {"huggingface_hub"}  # which transformers requires
    for path in sorted((ROOT / "model").rglob("*.py")):
        outside = {m.split(".")[0] for m in imported(path)} - allowed - set(sys.stdlib_module_names)
        assert not outside, f"{path.name} imports {outside}"
