"""No process of a local Ray outlives a run that is killed."""

import sys

import psutil
import pytest
from tests.platforms import needs_linux
from tests.waiting import child_process, wait_for_exit, wait_until

PROGRAM = """
import pathlib, sys, time
from nextscale.infra.launching import local_ray
if sys.argv[2] == "False":
    local_ray.tie_agents_to_raylet = lambda: None
local_ray.ensure_ray()
pathlib.Path(sys.argv[1]).touch()
time.sleep(3600)
"""


@pytest.mark.integration
@needs_linux("a signal on the parent's death")
@pytest.mark.parametrize("is_tied", [True, False])
def test_the_agents_end_with_the_raylet(tmp_path, monkeypatch, is_tied):
    # The agents would otherwise notice the raylet's end themselves, and exit a minute later.
    monkeypatch.setenv("RAY_DASHBOARD_AGENT_CHECK_PARENT_INTERVAL_S", "3600")
    monkeypatch.delenv("TESTS_LAUNCHER", raising=False)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    with child_process([sys.executable, "-c", PROGRAM, str(tmp_path / "ready"), str(is_tied)]) as run:
        wait_until((tmp_path / "ready").exists, "Ray to start", process=run)
        family = psutil.Process(run.pid).children(recursive=True)
        (raylet,) = (one for one in family if one.name() == "raylet")
        agents = [one for one in raylet.children() if "agent" in " ".join(one.cmdline()).lower()]
        assert len(agents) == 2
        run.kill()
        wait_for_exit([raylet.pid], "the raylet")
        if not is_tied:
            assert all(one.status() != psutil.STATUS_ZOMBIE for one in agents)
            for one in agents:
                one.kill()
        wait_for_exit([one.pid for one in agents], "the agents")
