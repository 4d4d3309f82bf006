"""A project locates its drops, its outputs and their manifests."""

from __future__ import annotations

from pathlib import Path

import dagster as dg
import pytest
from small_project import small_recipe

from nextscale.assets.home.locate import NotReadyError, all_places, current_drops, locate
from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import StageResult
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output

Curated = tuple[Project, dg.DagsterInstance, list[StageResult]]


def test_places_are_known_once_their_inputs_are(curated: Curated, tmp_path: Path) -> None:
    project, instance, results = curated
    drops = current_drops(instance)
    folders = {place.folder for place in all_places(project, drops) if place.manifest}
    assert folders == {result.folder for result in results}
    assert locate(project, drops, "tokenizer/pixel").manifest is None
    with pytest.raises(NotReadyError, match="tokenizer/pixel"):
        locate(project, drops, "tokens/t2i", "t2i-0000|demo")
    with pytest.raises(UserError, match="Did you mean 't2i/captioned'"):
        locate(project, drops, "t2i/captiond", "t2i-0000")
    with pytest.raises(NotReadyError, match="no data has been discovered"):
        locate(project, {"t2i": []}, "tokenizer/pixel")


def test_drops_stay_in_order_beyond_ten_thousand() -> None:
    drops = [f"t2i-{number}" for number in ("0000", "9999", "10000", "10001")]
    with dg.DagsterInstance.ephemeral() as instance:
        instance.add_dynamic_partitions("t2i_drops", sorted(drops))
        assert current_drops(instance)["t2i"] == drops


@pytest.mark.integration
def test_what_a_store_has_finished_is_read_once(s3_root: str) -> None:
    project, folder = Project(small_recipe(), s3_root), f"{s3_root}/curated/some"
    assert project.find_manifest(folder) is None
    made = Manifest(asset="t2i/scored", partition=None, fingerprint="f", files=(), counts=Counts())
    Output(folder).commit(made)
    assert project.find_manifest(folder) == made
    storage.remove(folder)
    assert project.find_manifest(folder) == made
    assert Project(project.recipe, s3_root).find_manifest(folder) is None
