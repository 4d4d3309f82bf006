"""The server opens a home's databases in turn with the other commands."""

import dagster as dg
import pytest

from nextscale.assets.execution.dagster_internals import code_server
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


@pytest.mark.integration
def test_the_code_server_can_import_from_the_first_folder_of_pythonpath(tmp_path, monkeypatch):
    (tmp_path / "own_location.py").write_text(
        "import dagster\nown = dagster.asset(name='own')(lambda: None)\n"
    )
    monkeypatch.setenv("PYTHONSAFEPATH", "1")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (tmp_path / "dagster").mkdir()
    with (
        dg.DagsterInstance.local_temp(
            str(tmp_path / "dagster"), {"telemetry": {"enabled": False}}
        ) as instance,
        code_server(instance, "own_location", "own", tmp_path / "workspace.yaml") as workspace,
    ):
        assert not workspace.create_request_context().has_code_location_error("own")
