"""Find a recent uv, or install one into the environment's folder."""

import os
import shutil
import tempfile
from pathlib import Path
from typing import Iterator

from bootstrap.commands import SetupError, capture
from bootstrap.pythons import list_pythons

UV_VERSION = "0.14.1"


def provide_uv(venv: Path) -> str:
    """Return the path of a recent uv. If the machine has none, install it into `venv/uv`."""
    folder = venv.absolute() / "uv"
    own, on_path = str(folder / "bin" / "uv"), shutil.which("uv")
    for uv in filter(None, (own, on_path)):
        if _is_recent(uv):
            return uv
    # Distributions let pip change neither the system's packages nor the user's (PEP 668), but allow a folder.
    arguments = ["install", "--quiet", "--target", str(folder), f"uv=={UV_VERSION}"]
    variables = {**os.environ, "PIP_REQUIRE_VIRTUALENV": "0", "PIP_USER": "0"}
    failure = "No pip was found. Install pip (apt install python3-pip)"
    with tempfile.TemporaryDirectory() as scratch:
        for installer in _list_installers(on_path, scratch):
            shutil.rmtree(folder, ignore_errors=True)  # An interrupted run may have left a part of it.
            done = capture([*installer, *arguments], env=variables)
            if _is_recent(own):
                return own
            reason = done.stderr.strip().rpartition("\n")[2]
            failure = f"The installer's last message was {reason!r}. Check the network and PIP_INDEX_URL"
    raise SetupError(f"uv could not be installed. {failure}, or install uv itself: https://docs.astral.sh/uv")


def _is_recent(uv: str) -> bool:
    """Return whether uv runs, and knows the newest build of the locked torch."""
    return "cu132" in capture([uv, "pip", "install", "--help"]).stdout


def _list_installers(old_uv: "str | None", scratch: str) -> Iterator["list[str]"]:
    """Yield the commands that can install a package: an old uv, and the first pip that can be found."""
    if old_uv:
        yield [old_uv, "pip"]
    for python in list_pythons([]):
        if python.version.startswith("2."):
            continue
        if capture([python.executable, "-m", "pip", "--version"]).returncode == 0:
            yield [python.executable, "-m", "pip"]
            return
        # Some distributions package pip separately, but put a copy into each new virtual environment.
        if capture([python.executable, "-m", "venv", "--clear", scratch]).returncode == 0:
            yield [os.path.join(scratch, "bin", "python"), "-m", "pip"]
            return
