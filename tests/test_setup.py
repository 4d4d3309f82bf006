"""`make setup` with the real Makefile, lock and uv, and stand-ins for the wheels and their indexes."""

import ast
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tomllib
import venv
from functools import cache
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from bootstrap.pythons import SUPPORTED_VERSION
from bootstrap.torch_builds import DRIVER_FILE
from bootstrap.uv import UV_VERSION
from tests.stand_in_indexes import stand_in_indexes, wheel, with_hashes_of
from tests.waiting import child_process, wait_for_line, wait_for_process, wait_until

ROOT = Path(__file__).parents[1]
LOCK = (ROOT / "requirements.lock").read_text()
PINS = dict(re.findall(r"(?m)^([\w-]+)==(\S+)", LOCK))
CUDA_13 = {name: PINS[name] for name in ("cuda-toolkit", "cuda-bindings", "nvidia-cudnn-cu13")}
CUDA_12 = {"cuda-toolkit": "12.6.3", "cuda-bindings": "12.9.4", "nvidia-cudnn-cu12": "9.10.2.21"}
OTHERS = ("torchmetrics", "cuda-pathfinder")
"""Their names resemble those of the packages that differ between builds."""

PUBLISHED = {
    ("2.14.0", "0.29.0"): ("pypi", "cpu", "cu126", "cu130", "cu132"),
    ("2.14.1", "0.29.1"): ("pypi", "cpu", "cu126", "cu130", "cu132"),
    ("2.15.0", "0.29.2"): ("pypi", "cpu", "cu130", "cu132"),
    ("2.16.0", "0.29.2"): ("pypi", "cpu"),
}
"""The versions of torch and torchvision that belong together, with the builds that are known for them. The
stand-in indexes offer these wheels and no others."""
LAST_OF_CUDA_12 = {"torch": "2.14.1", "torchvision": "0.29.1", "triton": "3.8.0"}

PROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """import shutil
def build_editable(folder, *_, **__):
    shutil.copy({0!r}, folder)
    return {0!r}
"""


def build(name, cuda):
    """Return the wheels that an index has of one build. Its triton has other bytes than PyPI's."""
    tag = "" if name == "pypi" else f"+{name}"
    triton = (LAST_OF_CUDA_12 if name == "cu126" else PINS)["triton"]
    needs = [f"{package}=={version}" for package, version in cuda.items()]
    needs += [f"triton=={triton}"] * bool(cuda)
    wheels = [wheel("triton", triton, files={"triton/__init__.py": f"BUILD = {name!r}"})]
    for (torch, torchvision), builds in PUBLISHED.items():
        if name in builds:
            files = {"torch/__init__.py": f"BUILD = {name!r}", "torch/template.py": "{{ no Python }}"}
            wheels += [
                wheel("torch", torch + tag, needs, files),
                wheel("torchvision", torchvision + tag, ["torch"]),
            ]
    return dict(wheels)


def installed(tag, cuda):
    pins = PINS | (LAST_OF_CUDA_12 if tag == "+cu126" else {})
    own = {name: pins[name] + tag for name in ("torch", "torchvision")}
    return own | cuda | {name: pins[name] for name in (*OTHERS, *["triton"] * bool(cuda))}


@cache
def folder_of_uv():
    """The program itself: a version manager's shim takes longer than uv does."""
    uv = shutil.which("uv", path=Path(sys.executable).parent) or "uv"  # The machine's own may be too old.
    command = [uv, "run", "--offline", "--no-project", "--python", sys.executable, "printenv", "UV"]
    return Path(subprocess.check_output(command, text=True).strip()).parent


def write_program(file, text):
    file.parent.mkdir(exist_ok=True)
    file.write_text(f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)


def pretend_version(environment, version):
    """Make the Python of a virtual environment report another version, and return its path."""
    (site,) = environment.glob("lib/*/site-packages")
    (site / "version.pth").write_text(f"import sys; sys.version_info = {(*version, 'final', 0)}")
    return environment / "bin/python3"


class Checkout:
    """A copy of the Makefile, the lock and `bootstrap/`, on a machine whose driver suits PyPI's build."""

    def __init__(self, folder, indexes):
        self.folder, self.indexes, self.variables = folder, indexes, {}
        self.refusals, self.requests = {}, []
        self.python = [f"PYTHON={sys.executable}"]
        self.programs = folder / "programs"
        self.install_driver("580.95.05", "8.9")

    def install_driver(self, version, capability):
        script = f'case "$1" in *driver_version) echo {version};; *compute_cap) echo {capability};; esac'
        write_program(self.programs / "nvidia-smi", script)

    def refuse(self, target):
        self.requests.append(target)
        return next((status for part, status in self.refusals.items() if part in target), None)

    def options(self):
        # No other variable, so that none names a real index or another proxy.
        variables = {
            "PATH": f"{self.programs}:{folder_of_uv()}:{os.environ['PATH']}",
            "HOME": str(self.folder),
        }
        return {"cwd": self.folder, "env": variables | self.variables, "text": True}

    def make(self, *arguments):
        command = ["make", "setup", *self.python, *arguments]
        return subprocess.run(command, capture_output=True, **self.options())

    def run(self, code):
        """Return the output of some code in the environment's Python."""
        return subprocess.check_output([".venv/bin/python", "-B", "-c", code], **self.options()).strip()

    @property
    def site(self):
        (site,) = self.folder.glob(".venv/lib/*/site-packages")
        return site

    def after(self, *arguments):
        done = self.make(*arguments)
        assert done.returncode == 0, done.stderr
        return self.packages()

    def packages(self):
        found = (one.stem.split("-") for one in self.folder.glob(".venv/lib/*/site-packages/*.dist-info"))
        return {name.replace("_", "-"): version for name, version in found if name != "project"}


@pytest.fixture
def checkout(tmp_path):
    if sys.platform != "linux" or not shutil.which("uv"):
        pytest.skip("needs uv, and Linux for CUDA's packages")
    (tmp_path := tmp_path / "Ann's clone").mkdir()
    libraries = [*CUDA_13.items(), *CUDA_12.items(), *((name, PINS[name]) for name in OTHERS)]
    pypi = build("pypi", CUDA_13) | dict(wheel(name, version) for name, version in libraries)
    indexes = {"pypi": pypi, "cpu": build("cpu", {}), "cu126": build("cu126", CUDA_12)}
    name, data = wheel("project", "1", ["torch", "torchvision", *OTHERS])
    (tmp_path / name).write_bytes(data)
    (tmp_path / "backend.py").write_text(BACKEND.format(name))
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    (tmp_path / "requirements.lock").write_text(with_hashes_of(LOCK, pypi))
    shutil.copy(ROOT / "Makefile", tmp_path)
    shutil.copytree(ROOT / "bootstrap", tmp_path / "bootstrap")
    checkout = Checkout(tmp_path, indexes)
    with stand_in_indexes(indexes, tmp_path, checkout.refuse) as checkout.variables:
        yield checkout


@pytest.mark.integration
def test_a_build_replaces_the_last_one_and_stays_until_another_is_named(checkout):
    assert checkout.after() == installed("", CUDA_13)
    assert checkout.after("TORCH=cu126") == installed("+cu126", CUDA_12)
    assert checkout.after("TORCH=cpu") == installed("+cpu", {})
    assert checkout.make("--question").returncode == checkout.make("--question", "TORCH=cpu").returncode == 0
    (checkout.folder / ".venv/.torch").unlink()  # as if the user had installed it
    assert checkout.after("--always-make") == installed("+cpu", {})
    for unknown in ("cu128", "gpu"):
        assert f"TORCH={unknown} cannot be installed" in checkout.make(f"TORCH={unknown}").stderr
        assert checkout.packages() == installed("+cpu", {})
    assert checkout.after("TORCH=pypi") == installed("", CUDA_13)


@pytest.mark.integration
@pytest.mark.parametrize(("torch", "changed"), [("cpu", OTHERS[0]), ("", "torch")])
def test_a_wheel_that_is_not_the_locked_one_is_refused(checkout, torch, changed):
    checkout.indexes["pypi"].update([wheel(changed, PINS[changed], files={"other.txt": ""})])
    done = checkout.make(f"TORCH={torch}")
    assert done.returncode
    assert f"Hash mismatch for `{changed}==" in done.stderr


@pytest.fixture
def programs(checkout):
    """The only folder on the PATH, without uv or Python. The index has a uv that runs the real one."""
    folder, version = checkout.programs, UV_VERSION
    (folder / "make").symlink_to(shutil.which("make"))
    checkout.variables["PATH"] = str(folder)
    files = {
        "uv.py": f"import os, sys\ndef main(): os.execv('{folder_of_uv()}/uv', sys.argv)",
        f"uv-{version}.dist-info/entry_points.txt": "[console_scripts]\nuv = uv:main",
    }
    checkout.indexes["pypi"].update([wheel("uv", version, files=files)])
    checkout.variables["PYTHONPATH"] = str(checkout.folder / ".venv/uv")
    checkout.python = ["SYSTEM_PYTHON="]
    return folder


@pytest.mark.integration
def test_without_uv_pip_fetches_it_even_after_an_interruption(checkout, programs):
    assert "No Python was found" in checkout.make().stderr
    if not Path("/usr/lib/python3/dist-packages/pip").exists():
        pytest.skip("needs Debian's pip")
    (programs / "python3").symlink_to("/usr/bin/python3")
    checkout.refusals["/uv"] = 403
    assert "uv could not be installed" in checkout.make().stderr
    checkout.refusals.clear()
    (checkout.folder / ".venv/uv/bin").mkdir(parents=True)
    (checkout.folder / ".venv/uv/bin/uv").write_bytes(b"\x7fELF")
    checkout.variables |= {"PIP_REQUIRE_VIRTUALENV": "1", "PIP_USER": "1"}
    assert checkout.after("TORCH=cpu", f"PYTHON={sys.executable}") == installed("+cpu", {})
    assert (checkout.folder / ".venv/bin/uv").exists()


@pytest.mark.integration
def test_an_old_uv_fetches_a_recent_one(checkout, programs):
    write_program(programs / "python3", f'exec "{sys.executable}" "$@"')
    old = f'case "$*" in *--help*|*--torch-backend*) exit 2;; esac\nexec "{folder_of_uv()}/uv" "$@"'
    write_program(programs / "uv", old)
    assert checkout.after("TORCH=cpu") == installed("+cpu", {})
    assert (checkout.folder / ".venv/uv/uv.py").exists()


def test_every_build_that_the_docs_name_has_published_versions_that_the_project_allows():
    page = (ROOT / "docs/reference/installation.md").read_text()
    named = set(re.findall(r"\b(?:pypi|cpu|cu1\d\d)\b", page))
    assert {"cpu", "cu126"} <= named
    required = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    allowed = {one.name: one.specifier for one in map(Requirement, required)}
    for name in named:
        pins = LAST_OF_CUDA_12 if name == "cu126" else PINS
        assert name in PUBLISHED[pins["torch"], pins["torchvision"]]
        assert all(pins[package] in allowed[package] for package in ("torch", "torchvision"))


@pytest.mark.integration
def test_a_version_that_a_build_lacks_cannot_be_installed(checkout):
    lock = checkout.folder / "requirements.lock"
    lock.write_text(lock.read_text().replace(f"torchvision=={PINS['torchvision']}", "torchvision==0.29.9"))
    assert "TORCH=cpu cannot be installed" in checkout.make("TORCH=cpu").stderr


@pytest.mark.integration
def test_a_new_environment_gets_the_build_for_its_driver_and_keeps_it(checkout):
    checkout.install_driver("550.54.15", "8.0")
    done = checkout.make()
    assert checkout.packages() == installed("+cu126", CUDA_12)
    assert "Using TORCH=cu126 (for NVIDIA driver 550" in done.stderr
    assert len((done.stdout + done.stderr).splitlines()) == 4
    checkout.install_driver("580.95.05", "8.0")
    checkout.variables["UV_TORCH_BACKEND"] = "cpu"
    assert checkout.after("--always-make") == installed("+cu126", CUDA_12)


@pytest.mark.integration
@pytest.mark.skipif(DRIVER_FILE.exists(), reason="needs a machine without an NVIDIA driver")
def test_a_machine_without_a_driver_gets_the_cpu_build(checkout):
    write_program(checkout.programs / "nvidia-smi", "echo NVIDIA-SMI has failed; exit 9")
    assert checkout.after() == installed("+cpu", {})


@pytest.mark.integration
def test_the_variable_of_uv_names_the_build_unless_torch_does(checkout):
    checkout.variables["UV_TORCH_BACKEND"] = "cpu"
    assert checkout.after() == installed("+cpu", {})
    assert checkout.after("TORCH=pypi") == installed("", CUDA_13)


BLOCKS = {
    "the proxy forbids the host": {"download.pytorch.org": 403},
    "the proxy cannot resolve the host": {"download.pytorch.org": 502},
    "the index forbids its pages": {"/whl/": 403},
    "only the wheels are forbidden": {"cu126-py3": 403},
}


@pytest.mark.integration
@pytest.mark.parametrize("block", [*BLOCKS, "connections are refused", "packets are dropped"])
def test_without_the_index_of_pytorch_one_line_announces_the_build_of_pypi(checkout, block):
    checkout.install_driver("550.54.15", "8.0")
    with socket.socket() as dead_end:
        dead_end.bind(("127.0.0.1", 0))
        if block in BLOCKS:
            checkout.refusals |= BLOCKS[block]
        else:
            checkout.variables["UV_DEFAULT_INDEX"] = checkout.variables["HTTPS_PROXY"] + "/pypi"
            checkout.variables["HTTPS_PROXY"] = f"http://127.0.0.1:{dead_end.getsockname()[1]}"
        if block == "packets are dropped":
            dead_end.listen()
        done = checkout.make()
    assert (done.returncode, checkout.packages()) == (0, installed("", CUDA_13)), done.stderr
    lines = done.stderr.splitlines()
    assert len(lines) == 4
    assert lines[1].startswith("PyTorch's index cannot be reached, so PyPI's torch replaces TORCH=cu126.")


@pytest.mark.integration
def test_a_named_build_never_falls_back_and_a_failed_run_decides_nothing(checkout):
    checkout.install_driver("550.54.15", "8.0")
    checkout.refusals["/whl/"] = 403
    for named in ("TORCH=cpu", "UV_TORCH_BACKEND=cpu"):
        assert "TORCH=cpu cannot be installed" in checkout.make(named).stderr
    checkout.refusals["/pypi/"] = 403
    assert checkout.make().returncode
    assert checkout.packages() == {}
    checkout.refusals.clear()
    assert checkout.after() == installed("+cu126", CUDA_12)


@pytest.mark.integration
@pytest.mark.parametrize("version", [(3, 9, 18), (3, 15, 0)])
def test_an_unsupported_python_is_neither_chosen_nor_requested(checkout, programs, version):
    venv.create(checkout.folder / "other", symlinks=True)
    write_program(programs / "python3", f'exec "{pretend_version(checkout.folder / "other", version)}" "$@"')
    (programs / "uv").symlink_to(folder_of_uv() / "uv")
    checkout.variables["UV_PYTHON_DOWNLOADS"] = "automatic"
    checkout.variables["UV_PYTHON_INSTALL_MIRROR"] = checkout.variables["HTTPS_PROXY"] + "/pythons"
    message = checkout.make().stderr.splitlines()[0]
    assert f"is Python {'.'.join(map(str, version))})" in message
    assert "make setup PYTHON=" in message
    assert set(re.findall(r"cpython-(3\.\d+)", " ".join(checkout.requests))) == {"3.14"}

    write_program(programs / "python3.14", "echo pyenv: python3.14: command not found >&2; exit 127")
    write_program(programs / "python", f'exec "{sys.executable}" "$@"')
    assert checkout.after() == installed("", CUDA_13)
    assert checkout.run("import sys; print(sys.version)") == sys.version


def test_a_dry_run_names_the_supported_python_and_changes_nothing(checkout):
    before = sorted(checkout.folder.rglob("*"))
    checkout.python = []
    shown = checkout.make("--dry-run", "SYSTEM_PYTHON=").stdout
    assert re.findall(r"--no-project --python (\S+)", shown) == [SUPPORTED_VERSION]
    assert (sorted(checkout.folder.rglob("*")), checkout.requests) == (before, [])


@pytest.mark.parametrize(
    ("python", "reason"),
    [("other/bin/python3", "is Python 3.15.0"), ("3.10", "is not supported"), ("no/python", "was not found")],
)
def test_a_named_python_that_does_not_suit_is_refused_in_one_line(checkout, python, reason):
    venv.create(checkout.folder / "other", symlinks=True)
    pretend_version(checkout.folder / "other", (3, 15, 0))
    refusal, from_make = checkout.make(f"PYTHON={python}").stderr.splitlines()
    assert refusal.startswith(f"PYTHON={python} {reason}")
    assert "standard Python 3.14" in refusal
    assert from_make.startswith("make: ***")
    assert not (checkout.folder / ".venv").exists()


def remove_interpreter(checkout):
    (checkout.folder / ".venv/bin/python").unlink()
    (checkout.folder / ".venv/bin/python").symlink_to(checkout.folder / "gone")


def move_checkout(checkout):
    checkout.folder = checkout.folder.rename(checkout.folder.with_name("moved"))
    checkout.variables["SSL_CERT_FILE"] = str(checkout.folder / "authority.pem")


BREAKAGES = {
    "does not run": remove_interpreter,
    "is Python 3.15.0": lambda checkout: pretend_version(checkout.folder / ".venv", (3, 15, 0)),
    "was not made for Python": lambda checkout: checkout.site.parent.rename(
        checkout.site.parents[1] / "python3.10"
    ),
    "was moved": move_checkout,
}


@pytest.mark.integration
@pytest.mark.parametrize("reason", BREAKAGES)
def test_a_broken_environment_is_replaced_and_keeps_its_build(checkout, reason):
    checkout.after("TORCH=cpu")
    checkout.python = []
    checkout.variables["PYTHON"] = sys.executable
    assert checkout.make("--question").returncode == 0
    BREAKAGES[reason](checkout)
    assert re.match(f"Replacing .venv, because .*{reason}", checkout.make().stderr)
    assert checkout.packages() == installed("+cpu", {})
    assert checkout.run("import torch; print(torch.BUILD)") == "cpu"
    assert checkout.make("--question").returncode == 0


@pytest.mark.integration
def test_only_the_command_line_asks_an_environment_for_another_python(checkout):
    checkout.after()
    checkout.python = []
    own, other = SUPPORTED_VERSION, f"{SUPPORTED_VERSION}.{sys.version_info.micro + 1}"
    assert checkout.make("--question", f"PYTHON={own}").returncode == 0
    assert checkout.make("--question", f"PYTHON={other}").returncode == 1
    checkout.variables["PYTHON"] = "python2"
    assert checkout.after("--always-make") == installed("", CUDA_13)


@pytest.mark.integration
def test_a_folder_that_is_no_environment_is_left_alone(checkout):
    (notes := checkout.folder / "mine/lib/notes.txt").parent.mkdir(parents=True)
    notes.touch()
    assert "mine is not a virtual environment" in checkout.make("VENV=mine").stderr
    assert notes.exists()


DAMAGES = {
    "a package lacks a file": ["lib/*/*/torch/__init__.py"],
    "a package lacks its RECORD": ["lib/*/*/torch/__init__.py", "lib/*/*/torch-*/RECORD"],
    "a package has empty metadata": ["lib/*/*/torch/__init__.py", "lib/*/*/torch-*/*"],
    "the bytecode is missing": ["lib/*/*/torch/__pycache__/*"],
    "the environment is half made": ["pyvenv.cfg", "lib"],
}


@pytest.mark.integration
@pytest.mark.parametrize("damage", DAMAGES)
def test_what_an_interrupted_run_leaves_is_repaired(checkout, damage):
    checkout.after("TORCH=cpu")
    for pattern in (".installed", *DAMAGES[damage]):
        paths = list(checkout.folder.glob(f".venv/{pattern}"))
        assert paths
        for path in paths:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    assert checkout.after() == installed("+cpu", {})
    assert checkout.run("import torch; print(torch.BUILD)") == "cpu"
    assert list(checkout.site.glob("torch/__pycache__/__init__.*.pyc"))


@pytest.mark.integration
def test_all_packages_are_compiled_only_if_python_would_not_cache_their_bytecode(checkout):
    checkout.after("TORCH=cpu")
    (checkout.site / "rarely_used.py").touch()
    for value in ("", "1"):
        checkout.variables["PYTHONDONTWRITEBYTECODE"] = value
        checkout.after("--always-make")
        assert any(checkout.site.glob("__pycache__/rarely_used.*.pyc")) == bool(value)


@pytest.mark.integration
def test_a_change_of_build_that_is_killed_after_any_step_finishes_and_keeps_other_packages(checkout):
    checkout.after()
    name, data = wheel("own-plugin", "1")
    (checkout.folder / name).write_bytes(data)
    subprocess.run(["uv", "pip", "install", "--quiet", name], check=True, **checkout.options())
    for step in ("--dry-run", "uninstall", "--torch-backend"):
        # The last step is the installation: the dry run with the same option is let through.
        skip = "*--dry-run*) ;; " * (step == "--torch-backend")
        kill = f'case "$*" in {skip}*{step}*) kill -9 $PPID;; esac'
        write_program(checkout.programs / "uv", f'"{folder_of_uv()}/uv" "$@" || exit\n{kill}')
        assert "Killed" in checkout.make("TORCH=cpu").stderr
        (checkout.programs / "uv").unlink()
        assert checkout.after("TORCH=cpu") == installed("+cpu", {}) | {"own-plugin": "1"}
        assert not (checkout.site / "triton").exists()
        checkout.after("TORCH=pypi")


@pytest.mark.integration
def test_a_second_setup_waits_for_the_first(checkout):
    hold = 'case "$*" in *--editable*) touch held; while [ ! -e released ]; do sleep 0.1; done;; esac'
    write_program(checkout.programs / "uv", f'{hold}\nexec "{folder_of_uv()}/uv" "$@"')
    command, options = ["make", "setup", *checkout.python], checkout.options() | {"stderr": subprocess.PIPE}
    with child_process(command, **options) as first:
        try:
            wait_until((checkout.folder / "held").exists, "the first installation", process=first)
            with child_process(command, **options) as second:
                wait_for_line(second.stderr, "the second setup to wait", "Waiting for another")
                (checkout.folder / "released").touch()
                assert wait_for_process(first, "the first") == wait_for_process(second, "the second") == 0
        finally:
            (checkout.folder / "released").touch()
    assert checkout.packages() == installed("", CUDA_13)


def test_the_image_and_the_workflow_use_the_versions_of_the_setup():
    assert f"uv=={UV_VERSION}\n" in (ROOT / "infra/deploy/Dockerfile").read_text()
    assert (ROOT / ".python-version").read_text() == f"{SUPPORTED_VERSION}\n"
    for file in ("infra/deploy/Dockerfile", ".github/workflows/ci.yml"):
        assert f" python:{SUPPORTED_VERSION}-slim" in (ROOT / file).read_text()


def test_the_setup_has_the_syntax_of_python_3_6():
    for file in (ROOT / "bootstrap").glob("*.py"):
        tree = ast.parse(file.read_text(), feature_version=(3, 6))
        imported = {node.module for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}
        assert not imported & {"__future__", "dataclasses"}, file


@pytest.mark.parametrize("target", ["demo", "ui"])
def test_the_path_of_a_checkout_may_have_spaces(tmp_path, target):
    (folder := tmp_path / "Ann's projects").mkdir()
    command = ["make", "--dry-run", "--silent", "--old-file=setup", "--file", ROOT / "Makefile", target]
    shown = subprocess.check_output(command, cwd=folder, env={"PATH": os.environ["PATH"]}, text=True)
    assert shlex.split(shown)[-2:] == ["--home", f"{folder}/.nextscale"]
