"""What is built from a checkout is complete, without links; the command names its version and platforms."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from zipfile import ZipFile

import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder
from typer.testing import CliRunner

from nextscale.pipelines.cli.main import app

ROOT = Path(__file__).parents[1]
LAYERS = ("assets", "infra", "jobs", "model", "pipelines")
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def source_files():
    """Each file of the source, with its name in a wheel."""
    paths = (path for folder in ("src", *LAYERS) for path in (ROOT / folder).rglob("*"))
    files = [path.relative_to(ROOT) for path in paths if path.is_file()]
    return {
        file: str(file).removeprefix("src/") if file.parts[0] == "src" else f"nextscale/{file}"
        for file in files
        if not any(
            part == "__pycache__" or part.endswith(".egg-info") or part[0] == "." for part in file.parts
        )
    }


def build(source, kind):
    (wheel,) = WheelBuilder(str(source)).build(versions=[kind])
    return ZipFile(wheel)


def missing(wheel):
    return sorted(set(source_files().values()) - set(wheel.namelist()))


@pytest.fixture
def sdist(tmp_path):
    """The files of an sdist, unpacked. Weights are left empty: compressing them takes seconds."""
    for file in SdistBuilder(str(ROOT)).recurse_included_files():
        target = tmp_path / file.distribution_path
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch() if target.suffix == ".safetensors" else shutil.copy(file.path, target)
    for name in ("pyproject.toml", "README.md", ".gitignore", *PROJECT["license-files"]):  # in every sdist
        shutil.copy(ROOT / name, tmp_path)
    return tmp_path


def test_no_file_of_the_source_is_a_link():
    assert [
        path for folder in ("src", *LAYERS) for path in (ROOT / folder).rglob("*") if path.is_symlink()
    ] == []


@pytest.mark.integration
def test_the_wheel_has_every_module_and_data_file(sdist):
    wheel = build(sdist, "standard")
    assert "nextscale/model/weights/builtin/transformer/model.safetensors" in wheel.namelist()
    assert missing(wheel) == []
    for name in ("LICENSE", "THIRD_PARTY_NOTICES.md"):
        shipped = wheel.read(f"nextscale-{PROJECT['version']}.dist-info/licenses/{name}")
        assert shipped == (ROOT / name).read_bytes()


@pytest.mark.integration
def test_a_file_that_the_build_leaves_out_is_found(sdist):
    (sdist / ".gitignore").write_text("pages.css\n")
    assert missing(build(sdist, "standard")) == ["nextscale/pipelines/pages/static/pages.css"]


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["standard", "editable"])
def test_an_install_can_be_imported_outside_the_checkout(sdist, tmp_path_factory, kind):
    site = tmp_path_factory.mktemp("site-packages")
    build(sdist, kind).extractall(site)
    code = f"""import site; site.addsitedir({str(site)!r})
import nextscale.infra.errors as errors; print(errors.__file__)"""
    done = subprocess.run([sys.executable, "-IS", "-c", code], cwd="/", capture_output=True, text=True)
    folder = site / "nextscale" if kind == "standard" else sdist
    assert done.stdout == f"{folder}/infra/errors.py\n", done.stderr


def test_the_command_prints_the_version_of_the_package():
    done = CliRunner().invoke(app, ["--version"])
    assert (done.exit_code, done.stdout) == (0, f"nextscale {PROJECT['version']}\n")


@pytest.mark.parametrize(
    ("system", "machine", "said"),
    [
        ("Windows", "AMD64", "error: nextscale does not run on Windows (AMD64). Use WSL 2"),
        (
            "Darwin",
            "x86_64",
            "error: nextscale does not run on Darwin (x86_64). Use Linux (x86_64 or aarch64)",
        ),
        ("Darwin", "arm64", "Traceback"),  # supported, so it goes on to the libraries
    ],
)
def test_another_platform_is_refused_before_any_library_is_imported(system, machine, said):
    code = (
        f"import platform, sys; platform.system, platform.machine = lambda: {system!r}, lambda: {machine!r};"
        f"sys.path.append({str(ROOT / 'src')!r}); import nextscale.pipelines.cli.main"
    )
    done = subprocess.run([sys.executable, "-IS", "-c", code], capture_output=True, text=True)
    assert done.returncode == 1
    assert done.stderr.startswith(said)
    assert (done.stderr.count("\n") == 1) == said.startswith("error")
