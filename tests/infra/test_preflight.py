"""What is said about nodes; `make cluster-test` asks real ones."""

from __future__ import annotations

from typing import Any

import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.preflight import VERSION_VARIABLE, Node, own_version, require_healthy
from nextscale.jobs.main import main

HEALTHY = Node(
    address="10.0.0.2", version=own_version(), time=1005, free_bytes={"/t": 2**31}, storage_error=""
)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"version": own_version().replace("Ray 2", "Ray 1")}, "has Ray 1.* instead of Ray 2"),
        ({"version": own_version().replace("Python 3", "Python 4")}, "has Python 4.* instead of Python 3"),
        ({"time": 700}, "its clock .* by 300 s"),
        ({"time": 1100}, "its clock .* by 90 s"),
        ({"free_bytes": {"/t": 2**31, "/ray": 2**20}}, "only 1 MiB are free in /ray"),
        ({"storage_error": "access denied"}, "cannot use the home: access denied"),
    ],
)
def test_a_node_is_named_with_its_fault(change: dict[str, Any], words: str) -> None:
    require_healthy(HEALTHY, 1000, 1010)
    with pytest.raises(UserError, match=f"node 10.0.0.2: {words}"):
        require_healthy(HEALTHY.model_copy(update=change), 1000, 1010)


def test_a_job_refuses_a_launcher_of_another_version(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv(VERSION_VARIABLE, own_version().replace("nextscale ", "nextscale old-"))
    assert main(["--job", "nextscale.jobs.renamed:run", "--spec", "unread"]) == 2
    assert "instead of nextscale old-" in capsys.readouterr().out
