"""Compile the modules of Ray's agents before a local Ray starts, if the installer did not.

A Ray node gives up if its agent takes 15 s to import. uv installs no bytecode by default, and compiling the
agent's modules on a busy machine can take longer than that.
"""

from __future__ import annotations

import importlib.util
import os
import shlex
import subprocess
import sys
from pathlib import Path

from nextscale.infra.files.permissions import nearest_existing

_IMPORT_AGENTS = """
import ray.dashboard.agent
from ray.dashboard import utils
utils.get_all_modules(utils.DashboardAgentModule)
"""
"""A program that imports what the agent imports when it starts."""


def has_bytecode() -> bool:
    """Return whether the modules of Ray's agent are compiled, judged by one that only the agent imports."""
    return _find_bytecode().exists()


def compile_agent_modules() -> None:
    """Import the agent's modules in a child process without a time limit, which stores their bytecode.

    A read-only installation is skipped. A failure is ignored, because Ray may start in time all the same.
    """
    if not os.access(nearest_existing(_find_bytecode()), os.W_OK):
        return
    print("compiling Ray's modules, which were installed without bytecode", file=sys.stderr, flush=True)
    # Like pip's own compilation, this ignores the user's PYTHONDONTWRITEBYTECODE.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    subprocess.run([sys.executable, "-P", "-c", _IMPORT_AGENTS], env=environment, capture_output=True)


def advise_compilation() -> str:
    """Return the remedy for an installation whose bytecode this process cannot store."""
    command = shlex.join([sys.executable, "-m", "compileall", "-q", str(_find_ray_folder().parent)])
    return f"Its modules have no compiled bytecode, so they load slowly. As their owner, run: {command}"


def _find_bytecode() -> Path:
    module = _find_ray_folder() / "dashboard/modules/reporter/reporter_agent.py"
    return Path(importlib.util.cache_from_source(str(module)))


def _find_ray_folder() -> Path:
    import ray

    return Path(ray.__file__).parent
