"""`make setup` with the real Makefile, lock and uv, and stand-ins for the wheels and their indexes."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

from tests.stand_in_indexes import stand_in_indexes, wheel, with_hashes_of

ROOT = Path(__file__).parents[1]
LOCK = (ROOT / "requirements.lock").read_text()
PINS = dict(re.findall(r"(?m)^([\w-]+)==(\S+)", LOCK))
CUDA_13 = {name: PINS[name] for name in ("cuda-toolkit", "cuda-bindings", "nvidia-cudnn-cu13")}
CUDA_12 = {"cuda-toolkit": "12.6.3", "cuda-bindings": "12.9.4", "nvidia-cudnn-cu12": "9.10.2.21"}
OTHERS = ("torchmetrics", "cuda-pathfinder")
"""Their names resemble those of the packages that differ between builds."""

PROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """import shutil
def build_editable(folder, *_, **__):
    shutil.copy({0!r}, folder)
    return {0!r}
"""

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or not shutil.which("uv"), reason="needs uv, and Linux for CUDA's packages"
)


def build(tag, cuda):
    """What an index has of one build. Its triton has the version of PyPI's, but other bytes."""
    needs = [f"{name}=={version}" for name, version in cuda.items()] + ["triton"] * bool(cuda)
    return dict(
        [
            wheel("torch", PINS["torch"] + tag, needs),
            wheel("torchvision", PINS["torchvision"] + tag, ["torch"]),
            wheel("triton", PINS["triton"], files={"triton.txt": tag}),
        ]
    )


def installed(tag, cuda):
    own = {name: PINS[name] + tag for name in ("torch", "torchvision")}
    return own | cuda | {name: PINS[name] for name in (*OTHERS, *["triton"] * bool(cuda))}


@cache
def folder_of_uv():
    """The program itself: a version manager's shim takes longer than uv does."""
    command = ["uv", "run", "--offline", "--no-project", "--python", sys.executable, "printenv", "UV"]
    return Path(subprocess.check_output(command, text=True).strip()).parent


class Checkout:
    def __init__(self, folder, indexes, variables):
        self.folder, self.indexes, self.variables = folder, indexes, variables

    def make(self, *arguments):
        # No other variable, so that none names a real index or another proxy.
        variables = {
            "PATH": f"{folder_of_uv()}:{os.environ['PATH']}",
            "HOME": str(self.folder),
        } | self.variables
        command = ["make", "setup", f"PYTHON={sys.executable}", *arguments]
        return subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True)

    def after(self, *arguments):
        done = self.make(*arguments)
        assert done.returncode == 0, done.stderr
        return self.packages()

    def packages(self):
        found = (one.stem.split("-") for one in self.folder.glob(".venv/lib/*/site-packages/*.dist-info"))
        return {name.replace("_", "-"): version for name, version in found if name != "project"}


@pytest.fixture
def checkout(tmp_path):
    libraries = [*CUDA_13.items(), *CUDA_12.items(), *((name, PINS[name]) for name in OTHERS)]
    pypi = build("", CUDA_13) | dict(wheel(name, version) for name, version in libraries)
    indexes = {"pypi": pypi, "cpu": build("+cpu", {}), "cu126": build("+cu126", CUDA_12)}
    indexes["cpu"] |= dict([wheel("torch", "99+cpu")])  # the lock's version still counts
    name, data = wheel("project", "1", ["torch", "torchvision", *OTHERS])
    (tmp_path / name).write_bytes(data)
    (tmp_path / "backend.py").write_text(BACKEND.format(name))
    (tmp_path / "pyproject.toml").write_text(PROJECT)
    (tmp_path / "requirements.lock").write_text(with_hashes_of(LOCK, pypi))
    shutil.copy(ROOT / "Makefile", tmp_path)
    with stand_in_indexes(indexes, tmp_path) as variables:
        yield Checkout(tmp_path, indexes, variables)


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
    (folder := checkout.folder / "programs").mkdir()
    for name in ("awk", "cat", "grep", "ln", "make", "mkdir", "rm", "touch"):
        (folder / name).symlink_to(shutil.which(name))
    checkout.variables["PATH"] = str(folder)
    [version] = re.findall(r"uv==(\S+)", (ROOT / "Makefile").read_text())
    files = {
        "uv.py": f"import os, sys\ndef main(): os.execv('{folder_of_uv()}/uv', sys.argv)",
        f"uv-{version}.dist-info/entry_points.txt": "[console_scripts]\nuv = uv:main",
    }
    checkout.indexes["pypi"].update([wheel("uv", version, files=files)])
    checkout.variables["PYTHONPATH"] = str(checkout.folder / ".venv/uv")
    return folder


@pytest.mark.integration
def test_without_uv_the_pip_of_a_distribution_fetches_it(checkout, programs):
    assert "apt install python3-pip" in checkout.make("TORCH=cpu").stderr
    if not Path("/usr/lib/python3/dist-packages/pip").exists():
        pytest.skip("needs Debian's pip")
    (programs / "python3").symlink_to("/usr/bin/python3")
    assert checkout.after("TORCH=cpu") == installed("+cpu", {})


@pytest.mark.integration
def test_an_old_uv_fetches_a_recent_one(checkout, programs):
    (programs / "python3").write_text(f'#!/bin/sh\n[ "$2" != pip ] && exec "{sys.executable}" "$@"')
    old = f'case "$*" in *--help*|*--torch-backend*) exit 2;; esac\nexec "{folder_of_uv()}/uv" "$@"'
    (programs / "uv").write_text(f"#!/bin/sh\n{old}")
    for name in ("python3", "uv"):
        (programs / name).chmod(0o755)
    assert checkout.after("TORCH=cpu") == installed("+cpu", {})


@pytest.mark.parametrize("target", ["demo", "ui"])
def test_the_path_of_a_checkout_may_have_spaces(tmp_path, target):
    (folder := tmp_path / "Ann's projects").mkdir()
    command = ["make", "--dry-run", "--silent", "--old-file=setup", "--file", ROOT / "Makefile", target]
    shown = subprocess.check_output(command, cwd=folder, env={"PATH": os.environ["PATH"]}, text=True)
    assert shlex.split(shown)[-2:] == ["--home", f"{folder}/.nextscale"]
