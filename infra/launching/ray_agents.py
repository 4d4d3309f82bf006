"""End the agents of a local Ray together with their raylet, on Linux.

If a run is killed, the kernel ends the raylet and Ray's GCS server. Each of the raylet's two agents then
tries for a minute to report that to the server. Ray has no setting against this, so the agents are started
through this file, which asks the kernel to kill the process when its parent ends.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from functools import cache
from typing import Any

_PR_SET_PDEATHSIG = 1


@cache
def tie_agents_to_raylet() -> None:
    """Make every Ray instance that this process starts run its agents through this file."""
    from ray._private import ray_constants, services

    agents = ray_constants.PROCESS_TYPE_DASHBOARD_AGENT, ray_constants.PROCESS_TYPE_RUNTIME_ENV_AGENT
    build_command = services._build_python_executable_command_memory_profileable

    def build(component: str, *arguments: Any, **options: Any) -> list[str]:
        command: list[str] = build_command(component, *arguments, **options)
        is_tied = component in agents and sys.platform == "linux"
        return [sys.executable, "-I", "-S", __file__, *command] if is_tied else command

    services._build_python_executable_command_memory_profileable = build


if __name__ == "__main__":
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    os.execv(sys.argv[1], sys.argv[1:])
