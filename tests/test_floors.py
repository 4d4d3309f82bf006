"""Imports go down only, and what Dagster loads to draw the graph stays light."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Iterator
from fnmatch import fnmatch
from functools import cache
from graphlib import CycleError, TopologicalSorter
from os.path import isdir, isfile
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

MAY_IMPORT: dict[str, set[str]] = {
    "model": {"infra"},
    "infra": set(),
    "jobs": {"model", "infra"},
    "assets": {
        "infra",
        "jobs.*.glossary",
        "jobs.*.rules",
        "jobs.*.settings",
        "jobs.curate.content_keys",
        "jobs.curate.corrections.follow",
        "jobs.curate.corrections.log",
        "jobs.curate.corrections.outlines",
        "jobs.curate.corrections.scope",
        "jobs.curate.edit.changes",
        "jobs.curate.forgotten",
        "jobs.curate.redaction.find",
        "jobs.curate.split_copies",
        "jobs.curate.pictures.thresholds",
        "jobs.curate.scores.builtin_settings",
        "jobs.curate.scores.licence_settings",
        "jobs.curate.scores.licences",
        "jobs.common.fingerprints",
        "jobs.common.formats.known_images",
        "jobs.common.formats.tar_index",
        "jobs.common.formats.tar_reader",
        "jobs.common.formats.tar_writer",
        "jobs.common.media.images",
        "jobs.common.media.text_checks.results",
        "model.diffusion.settings",
        "model.exports.folders",
        "model.exports.shipped_models",
        "model.images.decoding",
        "model.inference.settings",
        "model.levels",
        "jobs.common.vlm.answer_monitor",
        "jobs.curate.texts",
        "jobs.plan.preflight.gpu_use",
        "jobs.plan.preflight.memory",
        "jobs.plan.preflight.model_checks",
        "jobs.recipe",
        "jobs.reinforce.judge_identity",
        "jobs.curate.captions",
        "jobs.ingest.sources.listings.caption_probe",
        "jobs.ingest.sources.listings.uncounted_records",
        "jobs.discovery.discover",
        "jobs.ingest.sources.classes",
        "jobs.ingest.sources.fetched",
        "jobs.ingest.sources.names",
        "jobs.ingest.sources.places",
        "jobs.ingest.sources.shards",
        "jobs.ingest.sources.survey.tree",
        "jobs.tokenize.extract.side_words",
        "jobs.tokenize.tokenizer.pretrained_names",
        "jobs.common.training.checkpoints.files",
        "jobs.train.pack_shuffle",
        "jobs.train.held_out.prose_record",
        "jobs.train.readings",
        "jobs.common.training.reporting.run_files",
        "jobs.common.vlm.review",
    },
    "pipelines": {
        "assets",
        "infra",
        "jobs.*.settings",
        "jobs.curate.corrections.follow",
        "jobs.curate.corrections.log",
        "jobs.curate.corrections.outlines",
        "jobs.curate.corrections.texts",
        "jobs.curate.pictures.thresholds",
        "jobs.curate.scores.builtin_settings",
        "jobs.common.fingerprints",
        "jobs.common.formats.tar_index",
        "jobs.common.formats.tar_reader",
        "jobs.common.models.output_folders",
        "jobs.common.models.finetune_defaults",
        "jobs.common.models.resolve",
        "jobs.recipe",
        "jobs.plan.estimate.rates",
        "jobs.curate.content_keys",
        "jobs.discovery.changes",
        "jobs.ingest.sources.listings.unmounted",
        "jobs.ingest.sources.selection.home_selection",
        "jobs.discovery.discover",
        "jobs.ingest.sources.places",
        "jobs.ingest.sources.shards",
        "jobs.ingest.sources.survey.tree",
        "jobs.common.training.checkpoints.files",
        "jobs.train.held_out.by_family",
        "jobs.common.training.reporting.progress",
        "jobs.common.training.reporting.run_files",
        "model.diffusion.settings",
        "model.exports.exported",
        "model.exports.folders",
        "model.exports.hub_config",
        "model.exports.resolve",
        "model.exports.shipped_models",
        "model.inference.options",
        "model.inference.settings",
        "model.levels",
        "model.transformer.generation.sampling_options",
    },
    "bench": {"model", "infra", "jobs", "assets", "pipelines"},
}
"""Our modules that each floor may import, besides its own; a package stands for all in it."""

LATE_ALLOWED = ("pipelines/api", "pipelines/cli", "pipelines/migrate", "pipelines/workspace")
"""Folders whose functions may also import `jobs` and `model` when they run: commands that need a model."""

LOADED_LATE = ("pipelines/pages", "pipelines/datasets")
"""They may import any job: neither `--help` nor Dagster's definitions load them."""


JOBS_FLOORS = (
    "common.media",
    "common.charts",
    "common.formats",
    "common.runtime",
    "common.fingerprints",
    "common.models",
    "common.training",
    "common.encoders",
    "common.vlm",
    "ingest.sources",
    "ingest.fetch",
    "curate",
    "sample_data.scenes",
    "sample_data.example_data",
    "pack",
    "pack.data_cards",
    "train",
    "tokenize.tokenizer",
    "tokenize.semantic",
    "tokenize.extract",
    "tokenize.diffusion",
    "generate",
    "generate.serve",
    "generate.replay",
    "evaluate",
    "reinforce",
    "benchmarks",
    "recipe",
    "discovery",
    "model_card",
    "plan.what_if",
    "plan.estimate",
    "plan.preflight",
    "main",
)
"""What is in `jobs/`, lowest first. Below them all are the settings of every folder: the recipe's parts."""

READERS_OF_OLD_FILES = (
    "pipelines/migrate/*",
    "assets/home/adopted_outputs.py",
)
"""The files that may name a release. Any other reader of a stored file speaks of its format."""


@cache
def _imports(source: str) -> list[ast.AST]:
    return [
        node for node in _walk_statements(ast.parse(source)) if isinstance(node, ast.Import | ast.ImportFrom)
    ]


def _walk_statements(tree: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of a tree except its expressions, which are most of it and contain no imports."""
    for node in ast.iter_child_nodes(tree):
        if not isinstance(node, ast.expr):
            yield node
            yield from _walk_statements(node)


def imported(path: Path, late: bool = True) -> set[str]:
    """Names of the modules a file imports; without `late`, only what importing the file loads."""
    body = _imports(path.read_text()) if late else _at_import(ast.parse(path.read_text()))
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
        if not guarded and not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.expr):
            found += [node, *_at_import(node)]
    return found


def climbs(root: Path) -> list[str]:
    """Imports that go up, as `file imports module`."""
    problems = []
    for floor, allowed in MAY_IMPORT.items():
        for path in sorted((root / floor).rglob("*.py")):
            name = path.relative_to(root).as_posix()
            early = imported(path, late=False) if name.startswith(LATE_ALLOWED) else None
            for module in sorted(imported(path)):
                more = {"jobs"} if name.startswith(LOADED_LATE) else set()
                more |= {"jobs", "model"} if early is not None and module not in early else set()
                ours = module.removeprefix("nextscale.")
                if floor == module.split(".")[0] == "bench":  # no part of the package
                    continue
                if ours == module and module.split(".")[0] in MAY_IMPORT:
                    problems.append(f"{name} imports {module}: write nextscale.{module}")
                elif ours != module and not _within(ours, {floor, *allowed, *more}):
                    problems.append(f"{name} imports {module}")
    return problems


def _within(module: str, allowed: set[str]) -> bool:
    return any(fnmatch(module, name) or fnmatch(module, f"{name}.*") for name in allowed)


def climbs_in_jobs(root: Path) -> list[str]:
    """Imports that go up between the folders of `jobs/`, also inside functions, and files on no floor."""
    problems = []
    for path in sorted((root / "jobs").rglob("*.py")):
        name = path.relative_to(root).as_posix()
        own = _floor(name.removesuffix(".py").replace("/", "."))
        if own is None:
            is_group = path.name == "__init__.py" and not imported(path, late=False) - {"site", "nextscale"}
            problems += [f"{name} is on no floor"] * (not is_group)
            continue
        floors = {one: _floor(one.removeprefix("nextscale.")) for one in _modules_imported(path, root)}
        problems += [f"{name} imports {one}" for one, floor in sorted(floors.items()) if (floor or 0) > own]
    return problems


def _floor(module: str) -> int | None:
    """0 for settings, from 1 for the folders of `jobs/`, None for any other module."""
    package, _, rest = module.partition(".")
    folder = max((one for one in JOBS_FLOORS if f"{rest}.".startswith(f"{one}.")), key=len, default=None)
    if package != "jobs" or folder is None:
        return None
    return 0 if module.endswith("settings") else 1 + JOBS_FLOORS.index(folder)


def _modules_imported(path: Path, root: Path) -> set[str]:
    """Like `imported`, but `from package import module` counts as the module."""
    found = set()
    for node in _imports(path.read_text()):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            folder = "/".join([str(root), *str(node.module).split(".")[1:]])
            for alias in node.names:
                is_module = isdir(f"{folder}/{alias.name}") or isfile(f"{folder}/{alias.name}.py")
                found.add(f"{node.module}.{alias.name}" if is_module else str(node.module))
    return found


def test_no_import_goes_up_between_the_folders_of_jobs() -> None:
    assert climbs_in_jobs(ROOT) == []


@pytest.mark.parametrize(
    ("file", "line", "problem"),
    [
        (
            "common/models/card.py",
            "from nextscale.jobs.train.run import run",
            "imports nextscale.jobs.train.run",
        ),
        (
            "ingest/fetch/run.py",
            "def f():\n    import nextscale.jobs.curate.show",
            "imports nextscale.jobs.curate.show",
        ),
        ("common/media/images.py", "from nextscale.jobs import train", "imports nextscale.jobs.train"),
        (
            "pack/settings.py",
            "import nextscale.jobs.common.media.images",
            "imports nextscale.jobs.common.media.images",
        ),
        ("loose.py", "", "is on no floor"),
        ("attic/box.py", "", "is on no floor"),
        (
            "common/training/loop.py",
            "import nextscale.jobs.train.loader",
            "imports nextscale.jobs.train.loader",
        ),
        ("train/run.py", "from nextscale.jobs.common.models.load import load_text", None),
        ("common/models/load.py", "from nextscale.jobs.train.settings import Stage", None),
    ],
)
def test_a_climbing_import_in_jobs_is_found(
    tmp_path: Path, file: str, line: str, problem: str | None
) -> None:
    (tmp_path / "jobs/train").mkdir(parents=True)
    place = tmp_path / "jobs" / file
    place.parent.mkdir(parents=True, exist_ok=True)
    place.write_text(line)
    assert climbs_in_jobs(tmp_path) == ([f"jobs/{file} {problem}"] if problem else [])


def find_training_leaks(root: Path) -> list[str]:
    """List the shared machinery's imports of packs or families, and other trainings' imports of a stage."""
    forbidden = {
        "common/training": {"infra.families", "jobs.pack", "jobs.train", "jobs.common.formats.token_readers"},
        "tokenize": {"jobs.train.run", "jobs.train.trainer"},
        "reinforce": {"jobs.train.run", "jobs.train.trainer"},
    }
    return [
        f"{path.relative_to(root)} imports {module}"
        for folder, names in forbidden.items()
        for path in sorted((root / "jobs" / folder).rglob("*.py"))
        for module in sorted(_modules_imported(path, root))
        if _within(module.removeprefix("nextscale."), names)
    ]


def test_the_trainings_share_only_the_common_machinery(tmp_path: Path) -> None:
    assert find_training_leaks(ROOT) == []
    (tmp_path / "jobs/common/training").mkdir(parents=True)
    # The layers alone allow this import, because all settings are in the lowest layer.
    (tmp_path / "jobs/common/training/loop.py").write_text("from nextscale.jobs.train.settings import Stage")
    assert find_training_leaks(tmp_path) == [
        "jobs/common/training/loop.py imports nextscale.jobs.train.settings"
    ]


SOURCES = "nextscale.jobs.ingest.sources"
READERS = ("layouts", "mapped", "media", "pages", "published", "readers", "record_table", "selection")
PARSERS = ("files", "mapped.cells", "table_reader", "tabular", "text_files")
WITH_OTHER_TABLES = (
    "jobs/benchmarks/suites/dpg.py",
    "jobs/generate/prompt_files.py",
    "jobs/reinforce/prompts.py",
    "pipelines/workspace/data/correction_tables.py",
)
"""The files that parse tables which are no sources: prompts, questions and corrections."""


def find_own_readers(root: Path) -> list[str]:
    """Return the imports with which a file outside `jobs/ingest` could read a source without `read.py`."""
    found = []
    for path in sorted(
        one for floor in ("assets", "jobs", "pipelines") for one in (root / floor).rglob("*.py")
    ):
        name = path.relative_to(root).as_posix()
        if name.startswith("jobs/ingest/") or SOURCES not in path.read_text():
            continue
        for module in _modules_imported(path, root):
            is_reader, is_parser = (
                _within(module, {f"{SOURCES}.{one}" for one in some}) for some in (READERS, PARSERS)
            )
            if name not in WITH_OTHER_TABLES if is_parser else is_reader:
                found.append(f"{name}: {module}")
    return found


def test_only_the_import_knows_the_formats_of_sources(tmp_path: Path) -> None:
    assert find_own_readers(ROOT) == []
    (tmp_path / "jobs").mkdir()
    (tmp_path / "jobs/a.py").write_text(f"from {SOURCES}.readers.folder import read_drafts")
    assert find_own_readers(tmp_path) == [f"jobs/a.py: {SOURCES}.readers.folder"]


def find_cycle(root: Path) -> list[str] | None:
    """Modules that import each other in a circle, also inside functions or only for their types."""
    files = (path for floor in MAY_IMPORT if floor != "bench" for path in (root / floor).rglob("*.py"))
    graph = {}
    for path in files:
        name = ".".join(["nextscale", *path.relative_to(root).with_suffix("").parts]).removesuffix(
            ".__init__"
        )
        graph[name] = _modules_imported(path, root) - {name}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return error.args[1]
    return None


def test_no_imports_form_a_cycle() -> None:
    assert find_cycle(ROOT) is None


@pytest.mark.parametrize("before", ["", "def f():\n    ", "if TYPE_CHECKING:\n    "])
def test_a_cycle_is_found(tmp_path: Path, before: str) -> None:
    (tmp_path / "infra").mkdir()
    (tmp_path / "infra/a.py").write_text("from nextscale.infra.b import x")
    (tmp_path / "infra/b.py").write_text(f"{before}from nextscale.infra import a")
    assert set(find_cycle(tmp_path) or ()) == {"nextscale.infra.a", "nextscale.infra.b"}


def uses_dagsters_internals(source: str) -> bool:
    """By an import, or by a module's name in a string, as for `python -m`."""
    return re.search(r"\bdagster\w*(\.\w+)*(\.| import \(?\s*)_[a-z]", source) is not None


def test_one_file_knows_dagsters_private_modules() -> None:
    files = [path for floor in MAY_IMPORT for path in (ROOT / floor).rglob("*.py")]
    assert [path.name for path in files if uses_dagsters_internals(path.read_text())] == [
        "dagster_internals.py"
    ]
    assert all(map(uses_dagsters_internals, ["from dagster import _check", "import dagster_x.a._b"]))


def test_no_file_or_folder_starts_with_an_underscore() -> None:
    """The API reference, and not a file's name, says what is public."""
    files = (path.relative_to(ROOT) for floor in MAY_IMPORT for path in (ROOT / floor).rglob("*.py"))
    assert [path for path in files if any(re.match("_[^_]", part) for part in path.parts)] == []


def test_the_planner_is_above_the_declarations() -> None:
    """In `assets/`: declarations, then the home, then Dagster's steps, then the planner."""
    rooms = ["home", "execution", "planner"]
    for path in (ROOT / "assets").rglob("*.py"):
        own = path.relative_to(ROOT / "assets").parts[0]
        own = "home" if own == "lineage" else own
        above = rooms[rooms.index(own) + 1 :] if own in rooms else rooms
        used = _modules_imported(path, ROOT)
        assert not [one for one in used if _within(one, {f"nextscale.assets.{room}" for room in above})], path


def find_release_numbers(root: Path) -> list[str]:
    """List the source files that name a release, outside the migration."""
    files = (path for floor in MAY_IMPORT if floor != "bench" for path in (root / floor).rglob("*.py"))
    names = {path.relative_to(root).as_posix(): path.read_text() for path in files}
    return sorted(
        name
        for name, source in names.items()
        if re.search(r"(?<![\w.=])0\.\d\.[01]\b(?!\.\d)|([Ee]arlier|[Oo]lder) release", source)
        and not any(fnmatch(name, pattern) for pattern in READERS_OF_OLD_FILES)
    )


def test_only_the_migration_knows_earlier_releases(tmp_path: Path) -> None:
    assert find_release_numbers(ROOT) == []
    assert [path for floor in MAY_IMPORT for path in (ROOT / floor).glob("compat/*.py")] == []
    (tmp_path / "assets").mkdir()
    (tmp_path / "assets/plan.py").write_text("# Release 0.1.0 had no such stage.")
    assert find_release_numbers(tmp_path) == ["assets/plan.py"]


def test_no_import_goes_up() -> None:
    assert climbs(ROOT) == []


@pytest.mark.parametrize(
    ("file", "line", "problem"),
    [
        (
            "infra/files/storage.py",
            "from nextscale.jobs.recipe import Recipe",
            "imports nextscale.jobs.recipe",
        ),
        ("model/scales.py", "import nextscale.jobs.pack.run", "imports nextscale.jobs.pack.run"),
        ("jobs/pack/run.py", "import nextscale.assets", "jobs/pack/run.py imports nextscale.assets"),
        (
            "assets/tokenize/tokens.py",
            "def f():\n    from nextscale.jobs.tokenize.extract.run import run",
            "jobs.tokenize.extract.run",
        ),
        (
            "assets/tokenize/tokens.py",
            "from nextscale.pipelines.project import load_recipe",
            "pipelines.project",
        ),
        ("pipelines/definitions.py", "from nextscale.model.text import load_text_tokenizer", "model.text"),
        ("pipelines/cli/up.py", "import nextscale.jobs.train.run", "imports nextscale.jobs.train.run"),
        ("pipelines/cli/up.py", "def f():\n    import jobs.train", "write nextscale.jobs.train"),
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
    (tmp_path / "assets" / "x.py").write_text(
        "import dagster\nfrom nextscale.infra.outputs.manifest import Output\n"
    )
    assert climbs(tmp_path) == []


def assert_not_imported(modules: tuple[str, ...], heavy: tuple[str, ...]) -> None:
    loaded = f"*[m for m in {heavy!r} if m in sys.modules]"
    code = "import sys" + "".join(f"; import nextscale.{m}; print({m!r}, {loaded})" for m in modules)
    done = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    assert tuple(done.stdout.splitlines()) == modules


def test_what_dagster_loads_is_light() -> None:
    modules = (
        "infra.launching.launch",
        "jobs.tokenize.semantic.settings",
        "jobs.recipe",
        "pipelines.code_location",
        "pipelines.pages.server",
    )
    assert_not_imported(modules, ("torch", "ray", "cv2", "av", "transformers", "deepspeed", "pandas"))


def test_curation_workers_import_no_library_that_only_their_driver_uses() -> None:
    modules = (
        "jobs.common.runtime.child_units",
        "jobs.curate.t2i.score",
        "jobs.curate.t2i.caption",
        "jobs.curate.text.score",
    )
    assert_not_imported(modules, ("matplotlib", "ray", "torch", "transformers", "dagster", "openai"))


def list_libraries(start: Iterable[Path]) -> dict[str, str]:
    """Return each library that some files import, also through other files, with one file that imports it."""
    waiting, found = list(start), {}
    for path in waiting:
        for module in _modules_imported(path, ROOT):
            top, *rest = module.split(".")
            if top != "nextscale":
                found[top] = path.relative_to(ROOT).as_posix()
            elif (file := ROOT.joinpath(*rest).with_suffix(".py")).is_file() and file not in waiting:
                waiting.append(file)
    return {name: file for name, file in found.items() if name not in sys.stdlib_module_names}


def test_the_model_layer_needs_only_the_dependencies_of_its_package() -> None:
    project = tomllib.loads((ROOT / "model/pyproject.toml").read_text())["project"]
    needs = [*project["dependencies"], *project["optional-dependencies"]["diffusion"]]
    allowed = {re.split("[<>=]", one)[0].replace("-", "_") for one in needs}
    # torch requires fsspec, and OpenCV is imported only to repair a dark 16-bit image.
    allowed |= {"PIL", "pydantic_core", "fsspec", "cv2"}
    found = list_libraries((ROOT / "model").rglob("*.py"))
    assert {name: file for name, file in found.items() if name not in allowed} == {}
    assert "pyarrow" in list_libraries([ROOT / "jobs/generate/generator.py"])
