"""Ask a Ray cluster for its GPUs and cores, before a home has a recipe.

Both functions run the program of `preflight.py` without a home, so they write nothing. Their answers are not
cached, because a notebook or the web UI outlives changes of the cluster.
"""

from __future__ import annotations

import os
import subprocess
import sys

from nextscale.infra.errors import UserError
from nextscale.infra.launching.job_server import require_answer
from nextscale.infra.launching.launch import run_preflight
from nextscale.infra.launching.local_ray import _require_answer
from nextscale.infra.preflight import MARK, Cluster, parse_report

_TIMEOUT_SECONDS = 360
"""The time limit of a survey. A node may take five minutes to list its GPUs."""


def survey_job_server(address: str, weights_url: str = "") -> Cluster:
    """Describe the cluster behind a Ray job server.

    Args:
        weights_url: the URL of a file of weights, for which each node reports whether it can get it.

    Raises:
        UserError: the server does not answer, or its nodes cannot run this version of nextscale.
    """
    require_answer(address)
    return run_preflight(address, "", weights_url)


def survey_ray_address() -> Cluster:
    """Describe the cluster at `RAY_ADDRESS`.

    A child process connects to the cluster, so that a command that only shows a recipe, or a server, does not
    become a driver of Ray.

    Raises:
        UserError: no cluster answers, or its nodes cannot run this version of nextscale.
    """
    address = os.environ["RAY_ADDRESS"]
    _require_answer(address)
    command = [sys.executable, "-P", "-m", "nextscale.infra.preflight", ""]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=_TIMEOUT_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        reason = "no answer"
    else:
        if MARK in done.stdout:
            return parse_report(done.stdout)
        reason = done.stderr.strip().rpartition("\n")[2][:300]
    fix = "Start Ray there, or unset RAY_ADDRESS to use only this machine"
    raise UserError(f"the Ray cluster cannot be inspected ({reason})", f"RAY_ADDRESS={address}", fix)
