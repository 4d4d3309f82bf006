"""Where a project and Dagster's records live."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from nextscale.infra.config.settings import dagster_home, prepare_dagster_home, resolve_home
from nextscale.infra.errors import UserError


@pytest.fixture(autouse=True)
def _no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("NEXTSCALE_HOME", "NEXTSCALE_DAGSTER", "DAGSTER_HOME"):
        monkeypatch.delenv(name, raising=False)


def test_the_argument_wins_over_the_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    assert resolve_home() == str(tmp_path / ".nextscale")
    monkeypatch.setenv("NEXTSCALE_HOME", "s3://bucket/work/")
    assert resolve_home() == "s3://bucket/work"
    assert resolve_home("mine") == str(tmp_path / "mine")
    assert resolve_home("//work") == resolve_home("/work/../work/") == "/work"


def test_dagsters_records_are_kept_in_a_local_home_and_beside_a_remote_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert dagster_home("/work") == "/work/dagster"
    one, other = dagster_home("s3://bucket/one"), dagster_home("s3://bucket/other")
    assert one != other
    assert one.startswith(f"{tmp_path}/nextscale/")
    assert dagster_home("/what?").startswith(f"{tmp_path}/nextscale/")
    monkeypatch.setenv("DAGSTER_HOME", "/of-another-project")
    assert dagster_home("/work") == "/work/dagster"


def test_dagster_sends_nothing_home_and_a_users_edit_stays(tmp_path: Path) -> None:
    config = Path(prepare_dagster_home(str(tmp_path))) / "dagster.yaml"
    settings = yaml.safe_load(config.read_text())
    assert settings["telemetry"] == {"enabled": False}
    assert settings["nux"] == {"enabled": False}
    config.write_text("telemetry:\n  enabled: false\n")
    prepare_dagster_home(str(tmp_path))
    assert "nux" not in config.read_text()


def test_homes_share_settings_of_dagster_and_no_records(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("NEXTSCALE_DAGSTER", str(tmp_path / "shared"))
    one, other = (Path(prepare_dagster_home(home)) for home in ("/one", "s3://bucket/other"))
    assert one != other
    assert one.parent == other.parent == tmp_path / "shared"
    (tmp_path / "shared" / "dagster.yaml").write_text("telemetry:\n  enabled: false\n")
    for folder, home in ((one, "/one"), (other, "s3://bucket/other")):
        prepare_dagster_home(home)
        assert (folder / "dagster.yaml").read_text() == "telemetry:\n  enabled: false\n"


def test_who_reads_dagsters_settings_reads_them_whole(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("NEXTSCALE_DAGSTER", str(tmp_path))
    config = Path(prepare_dagster_home("/one")) / "dagster.yaml"
    before = config.read_text()
    with config.open() as reader:
        (tmp_path / "dagster.yaml").write_text("telemetry:\n  enabled: false\n")
        prepare_dagster_home("/one")
        assert reader.read() == before


@pytest.mark.parametrize(
    "storage", ["storage: {sqlite: {base_dir: /x}}", "run_storage: {module: x, class: y}"]
)
def test_a_shared_storage_that_would_mix_homes_is_refused(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, storage: str
) -> None:
    monkeypatch.setenv("NEXTSCALE_DAGSTER", str(tmp_path))
    (tmp_path / "dagster.yaml").write_text(storage)
    with pytest.raises(UserError, match="cannot keep several homes separate"):
        prepare_dagster_home("/one")


def test_a_removed_folder_is_one_line(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    assert resolve_home("/work") == "/work"
    with pytest.raises(UserError, match=r"^\.nextscale: the current folder was removed\."):
        resolve_home()


def test_a_home_that_cannot_be_written_is_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(UserError, match=r"file/dagster: cannot be written"):
        prepare_dagster_home(str(tmp_path / "file"))
