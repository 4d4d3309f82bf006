"""Trimming Dagster's history deletes only the runs of a home's removed outputs."""

import shutil
from unittest.mock import Mock

import dagster as dg
import pytest
from tests.jobs.ingest.fetch.test_fetch_asset import FILES, recipe

from nextscale.assets.home.history.origins import Origin
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.pipelines.workspace.cleanup.dagster_history import trim_history

pytestmark = pytest.mark.integration

PREVIEW_BYTES = 500_000


def build(home, instance, number, *stages, prefix=()):
    """Record one run that builds an output of each stage, and return its id."""

    @dg.op
    def report(context):
        for stage in stages:
            name = f"{stage}{number:015}"
            (home / f"packs/{stage}/{name}").mkdir(parents=True, exist_ok=True)
            origin = Origin(
                asset=f"packs/{stage}", partition=None, version="1", recipe=name, settings={}, inputs={}
            )
            storage.publish_bytes(
                f"{home}/recipes/outputs/packs/{stage}/{name}.json", origin.model_dump_json().encode()
            )
            metadata = {"fingerprint": name, "picture": "x" * PREVIEW_BYTES}
            context.log_event(dg.AssetMaterialization([*prefix, "packs", stage], metadata=metadata))

    return dg.GraphDefinition("build", node_defs=[report]).execute_in_process(instance=instance).run_id


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_only_superseded_runs_of_removed_outputs_are_deleted(tmp_path, monkeypatch, is_interrupted):
    home, root = tmp_path / "home", tmp_path / "dagster"
    root.mkdir()
    (root / "dagster.yaml").write_text("telemetry: {enabled: false}")
    with dg.DagsterInstance.from_config(str(root)) as instance:
        removed = build(home, instance, 0, "a")
        partly_kept, latest = build(home, instance, 1, "a", "b"), build(home, instance, 2, "a")
        foreign = [build(tmp_path / "other", instance, number, "a", prefix=["cats"]) for number in (0, 1)]
        project = Project(recipe(FILES), str(home := home.rename(tmp_path / "moved")))
        trim_history(project, instance)
        assert instance.has_run(removed)
        shutil.rmtree(home / "packs/a")
        if is_interrupted:
            monkeypatch.setattr(instance.run_storage, "delete_run", Mock(side_effect=KeyboardInterrupt))
            with pytest.raises(KeyboardInterrupt):
                trim_history(project, instance)
    with dg.DagsterInstance.from_config(str(root)) as instance:
        assert trim_history(project, instance) > PREVIEW_BYTES * (0.5 if is_interrupted else 1.5)
        assert set(instance.get_run_ids()) == {partly_kept, latest, *foreign}
        assert not list(root.rglob(f"{removed}*"))
        assert trim_history(project, instance) == 0
