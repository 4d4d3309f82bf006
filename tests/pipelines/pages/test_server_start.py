"""The server opens a home's databases in turn with the other commands."""

import dagster as dg
import pytest

from nextscale.infra.system.alive import TakenError, show_life
from nextscale.pipelines.pages import server


def test_no_other_command_can_open_the_databases_while_the_server_does(tmp_path, monkeypatch):
    def open_beside_the_server():
        with show_life(tmp_path / "opening"):
            raise AssertionError("the lock was free")

    monkeypatch.setenv("DAGSTER_HOME", str(tmp_path))
    monkeypatch.setattr(server, "share_history_files", lambda: None)
    monkeypatch.setattr(dg.DagsterInstance, "get", open_beside_the_server)
    with pytest.raises(TakenError):
        server.main(0)
