"""Where a fork could differ from a new Python, and other tests would fail for no visible reason."""

import os
import subprocess

import pytest


@pytest.mark.integration
@pytest.mark.parametrize("job", ["", "ffffffff", "01000000"])
def test_forks_make_different_ids_in_ray(forked_python, job):
    command = [forked_python, "-c", "import ray; print(ray.UniqueID.from_random())"]
    environment = os.environ | {"RAY_JOB_ID": job, "RAY_RAYLET_PID": str(os.getpid())}
    assert len({subprocess.check_output(command, env=environment) for _ in range(2)}) == 2
