"""The local Ray of a run."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import psutil
import pytest
from tests.forked_workers import descendants

MEND = "Start Ray there, or unset RAY_ADDRESS to use only this machine"


def test_workers_do_not_import_from_the_current_folder(ray_session: None) -> None:
    import ray

    @ray.remote
    def path() -> list[str]:
        import sys

        return sys.path

    assert os.getcwd() not in ray.get(path.remote())


def test_it_listens_on_loopback_only(ray_session: None) -> None:
    import ray

    started = [
        psutil.Process(process.pid) for _, process in ray._private.worker._global_node.live_processes()
    ]
    owners = {os.getpid(), *(one.pid for process in started for one in (process, *descendants(process.pid)))}
    listening = [one for one in psutil.net_connections() if one.status == "LISTEN" and one.pid in owners]
    assert {one.laddr.ip.removeprefix("::ffff:") for one in listening} == {"127.0.0.1"}, listening


def test_a_ray_that_does_not_answer_is_one_line() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
    code = "from nextscale.infra.local_ray import ensure_ray; ensure_ray()"
    environment = os.environ | {"RAY_ADDRESS": address}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True)
    message = done.stderr.splitlines()[-1]
    assert message.endswith(f"RAY_ADDRESS={address}: no Ray cluster responds. {MEND}")


@pytest.mark.chaos
def test_a_local_ray_that_does_not_start_in_time_is_one_line() -> None:
    code = (
        "import ray, shutil; ray._private.services.RAYLET_EXECUTABLE = shutil.which('true');"
        "from nextscale.infra.local_ray import ensure_ray; ensure_ray()"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert "UserError: Ray: it did not start within 30 seconds. Run the command again" in done.stderr
