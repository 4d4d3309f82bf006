"""Diagnose why torch cannot use this machine's GPUs or cannot compile kernels, without importing torch."""

from __future__ import annotations

import importlib.util
import os
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from pydantic import BaseModel

MIN_DRIVER = {12: 525, 13: 580}
"""The minimum NVIDIA driver version for each major version of CUDA, including all its minor versions."""

_TIMEOUT_SECONDS = 60
_WSL_SMI = "/usr/lib/wsl/lib/nvidia-smi"
"""The location of `nvidia-smi` on WSL, where it is not on the PATH under sudo, ssh or systemd."""


class SetupProblem(BaseModel, frozen=True):
    """A fault in a machine's GPU or compiler setup (`what`), with advice on how to fix it (`fix`)."""

    what: str
    fix: str


def torch_cuda() -> str | None:
    """Return the CUDA version that the installed torch was built for, or None for a build without CUDA."""
    spec = importlib.util.find_spec("torch")
    found = runpy.run_path(str(Path(spec.origin).with_name("version.py"))) if spec and spec.origin else {}
    return found.get("cuda")


def diagnose_missing_gpu() -> SetupProblem | None:
    """Diagnose why torch has found no GPU on this machine.

    Returns None if `nvidia-smi` finds no GPU either, or if CUDA_VISIBLE_DEVICES hides all GPUs. Call this
    only after torch has found none: with NVIDIA's compatibility package, torch works even with a driver whose
    version number is too low.
    """
    if not _find_nvidia_smi() or os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1"):
        return None
    is_listed, names = _query_nvidia_smi("name")
    if not is_listed:
        fix = "Reboot if the driver was updated, else reinstall it; start a container with --gpus all"
        return SetupProblem(what=f"nvidia-smi fails ({names})", fix=fix)
    if not names:
        return None
    # Query one field at a time, because an old driver refuses a whole query with an unknown field.
    driver, capability = (_query_version(field) for field in ("driver_version", "compute_cap"))
    cuda, fix = torch_cuda(), install_advice(capability, driver)
    if cuda is None:
        return SetupProblem(what=f"torch was built without CUDA, so it cannot use the {names}", fix=fix)
    if driver and driver[0] < (least := MIN_DRIVER.get(int(cuda.partition(".")[0]), 0)):
        what = f"NVIDIA driver {driver[0]} is too old for torch's CUDA {cuda}, which needs {least} or later"
        return SetupProblem(what=what, fix=fix)
    fix = "Check CUDA_VISIBLE_DEVICES; `python -c 'import torch; torch.cuda.init()'` prints CUDA's reason"
    return SetupProblem(what=f"nvidia-smi lists the {names}, but torch finds no GPU", fix=fix)


def install_advice(capability: tuple[int, int] | None, driver: tuple[int, int] | None = None) -> str:
    """Return advice on which torch build or driver to install, given a GPU's capability and driver version.

    The CUDA 12.6 build supports compute capabilities 5.0 to 9.0, and the CUDA 13 build 7.5 and later.
    """
    if capability and capability < (5, 0):
        return "No build of this torch supports it: exclude it with CUDA_VISIBLE_DEVICES"
    has = driver[0] if driver else MIN_DRIVER[13]
    newer = {major: f"Update the driver to {least} or later" for major, least in MIN_DRIVER.items()}
    old_build, new_build = "`make setup TORCH=cu126`", "`make setup TORCH=pypi`"
    if capability and capability < (7, 5):
        return f"Run {old_build}" if has >= MIN_DRIVER[12] else f"{newer[12]}, and run {old_build}"
    if has >= MIN_DRIVER[13]:
        return f"Run {new_build}"
    if has >= MIN_DRIVER[12] and not (capability and capability >= (10, 0)):
        return f"Run {old_build}, or update the driver to {MIN_DRIVER[13]} or later for the default build"
    is_default = (torch_cuda() or "").startswith("13.")
    return newer[13] if is_default else f"{newer[13]}, and run {new_build}"


def _find_nvidia_smi() -> str:
    return shutil.which("nvidia-smi") or shutil.which(_WSL_SMI) or ""


def _query_nvidia_smi(field: str) -> tuple[bool, str]:
    """Query one field of the first GPU with `nvidia-smi`.

    Returns:
        Whether the command succeeded, and its first line of output: the value or the error message.
    """
    command = [_find_nvidia_smi(), f"--query-gpu={field}", "--format=csv,noheader"]
    try:
        done = subprocess.run(command, capture_output=True, errors="replace", timeout=_TIMEOUT_SECONDS)
    except OSError, subprocess.TimeoutExpired:
        return False, "no answer"
    return done.returncode == 0, (done.stdout + done.stderr).strip().partition("\n")[0]


def _query_version(field: str) -> tuple[int, int] | None:
    found = re.search(r"(\d+)\.(\d+)", _query_nvidia_smi(field)[1])
    return (int(found[1]), int(found[2])) if found else None


def triton_problems() -> dict[str, SetupProblem | None]:
    """Check that Triton has a C compiler, `Python.h` and a usable kernel cache on this machine.

    Returns a map from the name of each requirement to its problem, or to None if the requirement is met.
    """
    return {"C compiler": compiler_problem(), "Python.h": header_problem(), "kernel cache": cache_problem()}


def compiler_problem() -> SetupProblem | None:
    """Check that Triton's C compiler can build a library, and return the problem or None.

    Triton uses `CC` if it is set, otherwise gcc, otherwise clang.
    """
    named, install = os.environ.get("CC"), "Install gcc (apt install build-essential)"
    compiler = shutil.which("gcc") or shutil.which("clang") if named is None else shutil.which(named)
    if compiler is None and named is not None:
        fix = "Unset CC, or set it to a C compiler, without arguments"
        return SetupProblem(what=f"Triton needs a C compiler, but CC={named!r} is no program", fix=fix)
    if compiler is None:
        return SetupProblem(what="Triton needs a C compiler, but there is none", fix=f"{install}, or set CC")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "probe.c").write_text("#include <stdlib.h>\nint probe;\n")
        command = [os.path.abspath(compiler), "probe.c", "-shared", "-fPIC", "-o", "probe.so"]
        try:
            subprocess.run(command, cwd=folder, capture_output=True, timeout=_TIMEOUT_SECONDS, check=True)
        except OSError, subprocess.SubprocessError:
            what = f"Triton needs a C compiler, but {compiler} cannot build a library"
            return SetupProblem(what=what, fix=f"{install}, or set CC to another")
    return None


def cpu_compiler_problem() -> SetupProblem | None:
    """Return a problem if the C++ compiler or headers for `torch.compile` on a CPU are missing, or None."""
    compiler = os.environ.get("CXX", "clang++" if sys.platform == "darwin" else "g++")
    if not shutil.which(compiler):
        what = f"torch.compile needs a C++ compiler, but {compiler!r} is no program"
        return SetupProblem(
            what=what, fix="Install g++ (apt install build-essential), set CXX to another compiler"
        )
    return header_problem("torch.compile")


def header_problem(user: str = "Triton") -> SetupProblem | None:
    """Return a problem if `Python.h` is not in the folders where Triton and the compiler look, or else None.

    `user` is the name of the tool that needs the header, for the message.
    """
    own = sysconfig.get_path("include", "posix_prefix")
    others = (one for name in ("CPATH", "C_INCLUDE_PATH") for one in os.environ.get(name, "").split(":"))
    if any(folder and Path(folder, "Python.h").is_file() for folder in (own, *others)):
        return None
    fix = f"Install Python's headers (apt install python3.{sys.version_info.minor}-dev)"
    return SetupProblem(what=f"{user} needs Python.h, which is not in {own}", fix=fix)


def cache_problem() -> SetupProblem | None:
    """Return a problem if Triton's kernel cache is not writable or is mounted with noexec, or else None."""
    variable = "TRITON_CACHE_DIR" if os.environ.get("TRITON_CACHE_DIR") else "TORCHINDUCTOR_CACHE_DIR"
    cache = Path(os.environ.get(variable) or tempfile.gettempdir()).absolute()
    nearest = next(filter(os.path.exists, (cache, *cache.parents)))
    if not (nearest.is_dir() and os.access(nearest, os.W_OK)):
        why = "cannot be written"
    elif os.statvfs(nearest).f_flag & getattr(os, "ST_NOEXEC", 0):  # Only Linux has this flag.
        why = "is mounted with noexec"
    else:
        return None
    what = f"Triton keeps its kernels in {cache}, which {why}"
    return SetupProblem(what=what, fix=f"Set {variable} to another folder")
