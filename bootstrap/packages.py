"""Install the checkout and the locked packages into an environment, with a given build of torch."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from bootstrap.commands import SetupError, capture, run_uv
from bootstrap.environment import Environment

LOCK = Path("requirements.lock")
# The lock describes PyPI's build. Another has other files of the same versions, and its own CUDA libraries.
_TORCH_PACKAGES = ("torch", "torchvision", "triton")
_CUDA_PACKAGE = re.compile(r"cuda[-_](bindings|toolkit)|nvidia[-_](cu|nccl|nv)")
_LAST_VERSIONS = {"cu126": ("torch==2.14.1", "torchvision==0.29.1")}
"""The builds that PyTorch no longer publishes, with their last versions. These replace the locked ones."""
_SOURCE_FOLDERS = ("assets", "infra", "jobs", "model", "pipelines", "src")
_STARTUP_PACKAGES = ("aiohttp", "google", "grpc", "opencensus", "opentelemetry", "pydantic", "ray", "torch")
_PROBE_SECONDS = 8
"""How long PyTorch's index may stay silent before it counts as unreachable."""


class Installer:
    """Runs `uv pip` on one environment."""

    def __init__(self, uv: str, environment: Environment) -> None:
        self._uv = uv
        self._environment = environment

    def can_reach_index(self, build: str) -> bool:
        """Return whether PyTorch's index supplies this build, by resolving only its torchvision.

        uv makes the requests, so that they use the same proxy and certificates as the installation.
        """
        limits = {"UV_HTTP_CONNECT_TIMEOUT": str(_PROBE_SECONDS), "UV_HTTP_TIMEOUT": str(_PROBE_SECONDS)}
        variables = {**os.environ, **limits, "UV_HTTP_RETRIES": "0"}
        (pin,) = re.findall(r"(?m)^torchvision==\S+", _adapt_lock(build))
        # With `--no-deps`, uv would read only the index's page, and not try the host of the wheels.
        excludes = self._write_requirements("excludes.txt", "numpy\npillow\ntorch\n")
        options = ["--dry-run", "--reinstall", "--no-cache", "--excludes", excludes, "--torch-backend", build]
        return capture(self._pip("install", *options, pin), 4 * _PROBE_SECONDS, variables).returncode == 0

    def check_build(self, build: str) -> None:
        """Raise `SetupError` unless all packages can be resolved with this build. Nothing is changed."""
        run_uv(
            [*self._prepare_install(build), "--dry-run", "--reinstall"],
            f"TORCH={build} cannot be installed, so no package was changed. Check the network, or choose "
            "pypi, cpu or cu126: see docs/reference/installation.md",
        )

    def remove_torch(self) -> None:
        """Uninstall torch and its CUDA libraries.

        uv would keep any build of the right version, and the libraries of CUDA 12 and 13 overwrite each
        other's files.
        """
        names = [package.name.partition("-")[0] for package in self._environment.list_packages()]
        names = [name for name in names if name in _TORCH_PACKAGES or _CUDA_PACKAGE.match(name)]
        if names:
            run_uv(self._pip("uninstall", *names), "The last build of torch could not be removed.")
        # An interrupted removal leaves files that belong to no package, but that Python would still import.
        for name in _TORCH_PACKAGES:
            for folder in self._environment.folder.glob(f"lib/*/site-packages/{name}"):
                shutil.rmtree(folder)

    def install(self, build: str) -> None:
        """Install the checkout and its dependencies."""
        other_build = "" if build == "pypi" else " Without PyTorch's index, run `make setup TORCH=pypi`."
        run_uv(
            self._prepare_install(build),
            f"The packages could not be installed. Fix the error above, and repeat the command.{other_build}",
        )

    def compile_bytecode(self) -> None:
        """Compile the checkout and the packages without whose bytecode Ray may start too slowly.

        Python compiles any other module on its first import, and most are never imported. If
        PYTHONDONTWRITEBYTECODE is set, every process would repeat that work, so all packages are compiled.
        """
        names = ("",) if os.environ.get("PYTHONDONTWRITEBYTECODE") else _STARTUP_PACKAGES
        sites = self._environment.folder.glob("lib/*/site-packages")
        folders = [str(site / name) for site in sites for name in names if (site / name).is_dir()]
        folders += [folder for folder in _SOURCE_FOLDERS if os.path.isdir(folder)]
        command = [self._environment.python, "-W", "ignore", "-m", "compileall", "-qq", "-j", "0", *folders]
        done = subprocess.run(command, stderr=subprocess.PIPE, errors="replace")
        # The status is also 1, without a message, if a package has a template or a file for another Python.
        if done.returncode not in (0, 1) or "Traceback" in done.stderr:
            raise SetupError(f"{done.stderr}The bytecode could not be compiled. Repeat the command.")

    def _pip(self, action: str, *arguments: str) -> "list[str]":
        return [self._uv, "pip", action, "--python", self._environment.python, *arguments]

    def _prepare_install(self, build: str) -> "list[str]":
        """Write the constraints for a build, if it needs its own, and return the command that installs it."""
        command = self._pip("install", "--editable", ".[dev]", "--constraint")
        if build == "pypi":
            return [*command, str(LOCK)]
        constraints = self._write_requirements("constraints.txt", _adapt_lock(build))
        return [*command, constraints, "--torch-backend", build]

    def _write_requirements(self, name: str, text: str) -> str:
        """Write a file into the environment. Return a relative path, because uv splits paths at spaces."""
        file = self._environment.folder / name
        file.write_text(text)
        return os.path.relpath(file)


def _adapt_lock(build: str) -> str:
    """Return the lock for a build other than PyPI's: without the CUDA libraries, and without torch's hashes.

    An older torch chooses its own version of triton.
    """
    pins, others = [], []
    for entry in re.findall(r"(?m)^\S.*\n(?: .*\n)*", LOCK.read_text()):
        if entry.partition("==")[0] in _TORCH_PACKAGES:
            pins.append(entry.splitlines()[0].rstrip(" \\"))
        elif not _CUDA_PACKAGE.match(entry):
            others.append(entry)
    return "".join(others) + "".join(f"{pin}\n" for pin in _LAST_VERSIONS.get(build, pins))
