"""Inspect, create and repair the folder of a virtual environment.

Besides the usual contents, the folder holds:

- `.installed`, the stamp for make. It exists only while the environment is complete, and holds its path.
- `.torch`, the build of torch that the environment keeps.
- `.setup.lock`, which lets only one `make setup` run at a time.
- `uv/`, if the machine has no recent uv.
"""

import csv
import fcntl
import os
import shutil
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Iterator

from bootstrap.commands import SetupError, report, run_uv
from bootstrap.pythons import Python, describe_python, find_flaw, satisfies_request


class Environment:
    """A virtual environment, which may be missing, incomplete or broken."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.python = str(folder / "bin" / "python")
        self.stamp = folder / ".installed"
        self._build_file = folder / ".torch"

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Hold the environment's lock, after waiting for any other `make setup` to end."""
        self.folder.mkdir(parents=True, exist_ok=True)
        with (self.folder / ".setup.lock").open("w") as file:
            os.set_inheritable(file.fileno(), True)
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                report(f"Waiting for another `make setup` in {self.folder}.")
                fcntl.flock(file, fcntl.LOCK_EX)
            except OSError:
                pass  # Some network file systems have no locks.
            yield

    def find_problem(self, request: str) -> "str | None":
        """Return why the environment must be created again, or None. `request` is `PYTHON=`, or empty."""
        python = describe_python(self.python)
        if python is None or python.prefix != os.path.realpath(self.folder):
            return "its Python does not run"
        flaw = find_flaw(python)
        if flaw:
            return f"its interpreter {flaw}"
        if not os.path.isdir(python.site_packages):
            return f"it was not made for Python {python.version}, which it now runs"
        recorded = _read_text(self.stamp)
        if recorded and not (os.path.exists(recorded) and self.folder.samefile(recorded)):
            return f"it was moved or copied from {recorded}, which its scripts still name"
        if request and not satisfies_request(python, request):
            return f"PYTHON={request} is not its interpreter"
        return None

    def create(self, uv: str, python: Python) -> None:
        """Create the environment. An earlier one loses its packages, but keeps its build of torch."""
        is_virtual = (self.folder / "pyvenv.cfg").exists()
        if not is_virtual and (self.folder / "lib").exists():
            raise SetupError(
                f"{self.folder} is not a virtual environment. Remove it, or set VENV to a new folder."
            )
        build = self.read_build()
        if build:
            self.record_build(build)
        if is_virtual:
            # The interpreter goes first, so that a half-deleted environment never looks usable.
            _remove_file(Path(self.python))
            for name in ("bin", "lib"):
                shutil.rmtree(self.folder / name, ignore_errors=True)
        self.mark_incomplete()
        options = ["--no-project", "--allow-existing", "--python", python.executable]
        run_uv([uv, "venv", *options, str(self.folder)], f"{self.folder} could not be created.")

    def link_own_uv(self) -> None:
        """Put the environment's own uv, if it has one, among its programs."""
        if (self.folder / "uv" / "bin" / "uv").exists():
            _remove_file(self.folder / "bin" / "uv")
            (self.folder / "bin" / "uv").symlink_to("../uv/bin/uv")

    def list_packages(self) -> "list[Path]":
        """Return the `.dist-info` folder of each installed package."""
        return sorted(self.folder.glob("lib/*/site-packages/*.dist-info"))

    def forget_damaged_packages(self) -> None:
        """Delete the metadata of half-installed and half-removed packages, so that uv installs them again.

        uv takes a package as installed if its `.dist-info` folder exists, even when its files are missing.
        """
        for package in self.list_packages():
            if not _is_complete(package):
                shutil.rmtree(package)

    def read_build(self) -> str:
        """Return the build of torch that was last recorded, else the installed one, else an empty string."""
        installed = [package.stem for package in self.list_packages() if package.name.startswith("torch-")]
        tag = (installed[0].partition("+")[2] or "pypi") if installed else ""
        return _read_text(self._build_file) or tag

    def record_build(self, build: str) -> None:
        """Record the build of torch that later runs keep."""
        _write_text(self._build_file, build)

    def mark_incomplete(self) -> None:
        """Remove the stamp, so that make runs the setup again if this run is interrupted."""
        _remove_file(self.stamp)

    def mark_complete(self) -> None:
        """Write the stamp."""
        _write_text(self.stamp, os.path.realpath(self.folder))


def _is_complete(package: Path) -> bool:
    """Return whether a package has every file in its RECORD, and its installer has finished that RECORD."""
    rows = [row for row in csv.reader(_read_text(package / "RECORD").splitlines()) if row]
    paths = [row[0] for row in rows if not row[0].endswith(".pyc")]
    # A wheel's own RECORD lacks INSTALLER. The installer adds it in its last step.
    is_finished = all(f"{package.name}/{name}" in paths for name in ("INSTALLER", "RECORD"))
    return is_finished and all(os.path.lexists(os.path.join(package.parent, path)) for path in paths)


def _read_text(file: Path) -> str:
    try:
        return os.fsdecode(file.read_bytes()).strip()
    except FileNotFoundError:
        return ""


def _write_text(file: Path, text: str) -> None:
    partial = file.with_name(f"{file.name}.partial")
    partial.write_bytes(os.fsencode(f"{text}\n"))
    partial.replace(file)


def _remove_file(file: Path) -> None:
    with suppress(FileNotFoundError):
        file.unlink()
