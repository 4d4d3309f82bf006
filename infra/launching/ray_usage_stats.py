"""Keep Ray's module for usage statistics from contacting other hosts.

Every Ray head starts a dashboard process, even with `include_dashboard=False`, and that process runs the
module `UsageStatsHead`. Even with the statistics turned off, the module requests the metadata addresses of
three clouds. After `ray start`, it also reports to Ray's server that the statistics are off.

Ray has no setting against either. So the dashboard process is started through this file, which replaces the
work of that module and then runs Ray's own script.
"""

from __future__ import annotations

import logging
import os
import runpy
import sys
from functools import cache
from typing import Any


def disable_usage_stats() -> None:
    """Turn off the usage statistics, and their requests, in every Ray head that this process starts.

    A user who has set `RAY_USAGE_STATS_ENABLED=1` keeps Ray's own behaviour.
    """
    if os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0") == "0":
        _redirect_dashboard()


@cache
def _redirect_dashboard() -> None:
    """Make Ray start its dashboard process through this file."""
    from ray._private import ray_constants, services

    start_process = services.start_ray_process

    def start(command: list[str], process_type: str, *arguments: Any, **options: Any) -> Any:
        if process_type == ray_constants.PROCESS_TYPE_DASHBOARD:
            # Ray's script stays in the command, because `ray stop` finds the process by it.
            script = next(index for index, word in enumerate(command) if word.endswith("dashboard.py"))
            command = [*command[:script], "-P", __file__, *command[script:]]
        return start_process(command, process_type, *arguments, **options)

    services.start_ray_process = start


def _run_dashboard() -> None:
    """Run the script that the first argument names, with a usage module that only logs one line."""
    from ray.dashboard.modules.usage_stats.usage_stats_head import UsageStatsHead

    async def run(_module: object) -> None:
        logging.getLogger(UsageStatsHead.__module__).info("Usage reporting is disabled.")

    UsageStatsHead.run = run
    del sys.argv[0]
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    _run_dashboard()
