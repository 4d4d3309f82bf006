"""A Ray head that nextscale starts requests nothing from other hosts.

A stand-in replaces the HTTP client in every process, so the negative controls make no connection either.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from tests.forked_workers import VARIABLE
from tests.ports import find_free_port
from tests.ray_clusters import LOOPBACK
from tests.waiting import child_process, wait_for_line, wait_until

pytestmark = pytest.mark.integration

STAND_IN = """
import os
import requests

def record_request(session, request, **options):
    with open(os.path.join(os.path.dirname(__file__), "requests"), "a") as file:
        print(request.url, file=file)
    raise requests.ConnectionError("the stand-in makes no connection")

requests.Session.send = record_request

# Ray asks for no metadata if this file exists. It is hidden only once the client has been replaced.
def expand_user(path, expand=os.path.expanduser):
    return __file__ + ".missing" if path == "~/ray_bootstrap_config.yaml" else expand(path)

os.path.expanduser = expand_user
"""
REQUIRE_STAND_IN = "import requests; assert requests.Session.send.__name__ == 'record_request'"

LOCAL = "from nextscale.infra.launching.local_ray import ensure_ray; ensure_ray()"
PLAIN_LOCAL = "import ray; ray.init('local', include_dashboard=False)"
WAIT = "; print('Ray runtime started', flush=True); input()"

METADATA_HOSTS = {"169.254.169.254", "metadata.google.internal"}


@contextmanager
def start_head(*arguments, **variables):
    """Run Python with the stand-in until Ray's usage module has run.

    Yields a function that returns the other hosts for which there were requests.
    """
    # Ray's sockets need a short path.
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as name:
        folder = Path(name)
        (folder / "sitecustomize.py").write_text(STAND_IN)
        (requested := folder / "requests").touch()
        # A forked process would not load the stand-in.
        unset = (VARIABLE, "RAY_ADDRESS", "RAY_USAGE_STATS_ENABLED")
        environment = {key: value for key, value in os.environ.items() if key not in unset}
        search_path = os.pathsep.join(filter(None, [name, os.environ.get("PYTHONPATH")]))
        environment |= LOOPBACK | {"PYTHONPATH": search_path, "RAY_TMPDIR": name} | variables
        subprocess.run([sys.executable, "-c", REQUIRE_STAND_IN], env=environment, check=True)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        command = [sys.executable, "-u", *arguments]
        with child_process(command, stop_signal=signal.SIGTERM, env=environment, cwd=name, **pipes) as head:
            wait_for_line(head.stdout, "Ray to start", "Ray runtime started")
            log = folder / "ray/session_latest/logs/dashboard.log"
            # Ray's module logs this line after its requests for metadata.
            wait_until(lambda: "Usage reporting is" in log.read_text(), "the usage module", process=head)
            yield lambda: {urlsplit(url).hostname for url in requested.read_text().split()} - {"127.0.0.1"}


def list_start_arguments():
    ports = ("port", "dashboard-port", "dashboard-agent-listen-port", "ray-client-server-port")
    options = ["--block", "--num-cpus=0", "--node-ip-address=127.0.0.1", "--disable-usage-stats"]
    return ["start", "--head", *options, *(f"--{port}={find_free_port()}" for port in ports)]


def test_a_local_ray_contacts_no_other_host():
    with start_head("-c", LOCAL + WAIT) as list_hosts:
        assert list_hosts() == set()


def test_a_plain_local_ray_asks_for_metadata_although_the_statistics_are_off():
    with start_head("-c", PLAIN_LOCAL + WAIT, RAY_USAGE_STATS_ENABLED="0") as list_hosts:
        assert list_hosts() == METADATA_HOSTS


def test_the_head_of_a_cluster_contacts_no_other_host():
    with start_head("-m", "nextscale.infra.launching.ray_cli", *list_start_arguments()) as list_hosts:
        assert list_hosts() == set()


def test_a_plain_head_also_reports_that_the_statistics_are_off():
    with start_head("-m", "ray.scripts.scripts", *list_start_arguments()) as list_hosts:
        wait_until(lambda: list_hosts() == METADATA_HOSTS | {"usage-stats.ray.io"}, "the report")
