"""Implement `nextscale doctor`, which checks the installation and the machine without heavy imports."""

from __future__ import annotations

import importlib.metadata
import json
import os
import platform
import shutil
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated

import typer

from nextscale.pipelines.cli.arguments.options import HomeOption

GIB = 1 << 30
REQUIRED = (
    *("torch", "torchvision", "transformers", "safetensors", "ray", "s3fs", "deepspeed", "dagster"),
    *("dagster-webserver", "pyarrow", "pydantic", "fsspec", "opencv-python-headless", "pillow", "matplotlib"),
)
MIN_DISK_GIB = 2
MIN_MEMORY_GIB = 4
MIN_SHARED_MEMORY_GIB = 0.5


@dataclass(frozen=True)
class Finding:
    """The result of checking one requirement, such as a package. If it is not met, `fix` says what to do."""

    name: str
    ok: bool
    required: bool
    found: str
    fix: str = ""


def doctor(
    home: HomeOption = None,
    port: Annotated[int, typer.Option(help="Port that `nextscale up` will use.")] = 3000,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print a JSON array, with an object for each finding.")
    ] = False,
) -> None:
    """Check the installation and this machine, and show how to fix what is missing.

    The exit code is 0 unless something required is missing.
    """
    from nextscale.pipelines.api.console import make_console, start_table
    from nextscale.pipelines.cli.up import is_free, next_free

    findings = [*_software(), *_gpus(), *_machine(), *_home(home)]
    free = is_free(port)
    fix = "" if free else f"nextscale up --port {next_free(port)}"
    findings.append(Finding(f"port {port}", free, False, "free" if free else "in use", fix))
    missing = [finding.name for finding in findings if finding.required and not finding.ok]
    if as_json:
        print(json.dumps([asdict(finding) for finding in findings], indent=2))
    else:
        table = start_table(("", "what", "found", "how to get it"), ())
        for finding in findings:
            mark = "[red]missing[/]" if finding.required else "[yellow]absent[/]"
            table.add_row("[green]ok[/]" if finding.ok else mark, finding.name, finding.found, finding.fix)
        make_console().print(table)
        print(f"missing: {', '.join(missing)}" if missing else "ready; try: nextscale demo")
    if missing:
        raise typer.Exit(1)


def _check(name: str, ok: bool, required: bool, found: str, fix: str) -> Finding:
    return Finding(name, ok, required, found, "" if ok else fix)


def _software() -> Iterator[Finding]:
    fits = sys.version_info[:2] == (3, 14)
    yield _check("python", fits, True, platform.python_version(), "Install Python 3.14")
    for package in REQUIRED:
        try:
            version = importlib.metadata.version(package)
        except importlib.metadata.PackageNotFoundError:
            version = ""
        yield _check(package, bool(version), True, version or "no", "make setup")
    chromium = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    fix = "apt install chromium chromium-driver (only for the browser test)"
    yield _check("chromium", bool(chromium), False, chromium or "no", fix)


def _gpus() -> Iterator[Finding]:
    from nextscale.infra.errors import UserError
    from nextscale.infra.hardware.gpu_setup import SetupProblem, triton_problems
    from nextscale.infra.hardware.machines import gpu_problem, local_gpus, old_gpu_problem
    from nextscale.infra.hardware.precision import choose_precision

    try:
        gpus = local_gpus()
        problem = gpu_problem(gpus) or old_gpu_problem(gpus)
    except UserError as error:
        gpus, problem = [], SetupProblem(what=error.what, fix=error.fix)
    if problem:
        yield Finding("cuda", False, False, problem.what, problem.fix)
    else:
        cards = "; ".join(
            f"{gpu.name}, {gpu.gib * 1024:.0f} MiB, "
            f"trains in {choose_precision(gpu.capability, allow_fp16=True)}"
            for gpu in gpus
        )
        yield _check(
            "cuda", bool(gpus), False, cards or "no", "optional: everything also runs on CPUs, only slower"
        )
    for name, lack in triton_problems().items():
        fix = f"{lack.fix}; only for training on GPUs" if lack else ""
        yield Finding(name, not lack, False, lack.what if lack else "yes", fix)


def _machine() -> Iterator[Finding]:
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    yield _check("cores", cores >= 2, False, str(cores), "2 or more are recommended")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / GIB
    yield _at_least("memory", memory, MIN_MEMORY_GIB, True, "for the demo")
    shared = Path("/dev/shm")
    if shared.is_dir():
        free = shutil.disk_usage(shared).free / GIB
        yield _at_least("shared memory", free, MIN_SHARED_MEMORY_GIB, False, "docker run --shm-size=2g")


def _at_least(name: str, value: float, least: float, required: bool, why: str) -> Finding:
    fix = f"at least {least} GiB needed ({why})"
    return _check(name, value >= least, required, f"{value:.1f} GiB", fix)


def _home(home: str | None) -> Iterator[Finding]:
    from nextscale.infra.config.settings import resolve_home
    from nextscale.infra.errors import UserError
    from nextscale.infra.files import storage

    place = resolve_home(home)
    try:
        if storage.is_remote(place):
            storage.exists(storage.join(place, "recipes/current.yaml"))
            yield Finding("home", True, True, place)
            return
        folder = _existing_parent(Path(place))
        with tempfile.TemporaryFile(dir=folder):
            pass
        yield Finding("home", True, True, place)
        yield _at_least("free disk", shutil.disk_usage(folder).free / GIB, MIN_DISK_GIB, True, f"in {folder}")
    except OSError as error:
        problem = f"{place}: {error.strerror or error}"
        yield Finding("home", False, True, problem, "choose another with --home")
    except UserError as error:
        yield Finding("home", False, True, str(error), "choose another with --home")


def _existing_parent(path: Path) -> Path:
    return path if path.exists() or path == path.parent else _existing_parent(path.parent)
