"""Jobs started by hand: every asset is in one, and each can be run to its end in one go."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import dagster as dg
import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.grouping import grouped
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.build_definitions import build_definitions
from nextscale.pipelines.project import load_recipe

RECIPES = {
    "demo": [],
    "faces": ["tokenizer.face_oversampling=3"],
    "published encoder": ["tokenizer.semantic.pretrained=google/siglip2-so400m-patch16-naflex"],
    "captions say the topic": ["curation.t2i.topics.by=caption", "stages.continued.select={}"],
}


def graph(recipe: Recipe) -> dict[str, JobAsset]:
    return {asset.key: asset for asset in job_assets(recipe)}


def interrupted(jobs: dict[str, list[str]], assets: dict[str, JobAsset]) -> list[str]:
    """Jobs that need another job between two of their own assets."""
    owner = {key: name for name, keys in jobs.items() for key in keys}
    found = []
    for name, keys in jobs.items():
        reached = {key for key in assets if owner[key] != name and set(assets[key].inputs) & set(keys)}
        while more := {k for k in assets if set(assets[k].inputs) & reached and owner[k] != name} - reached:
            reached |= more
        if any(set(assets[key].inputs) & reached for key in keys):
            found.append(name)
    return found


@pytest.mark.parametrize("name", RECIPES)
def test_every_asset_is_in_one_job_that_nothing_interrupts(name: str) -> None:
    assets = graph(load_recipe(ALL_FAMILIES, RECIPES[name]))
    jobs = {job: [asset.key for asset in found] for job, found in grouped(list(assets.values())).items()}
    assert sorted(key for keys in jobs.values() for key in keys) == sorted(assets)
    assert interrupted(jobs, assets) == []
    for found in grouped(list(assets.values())).values():
        assert (
            len({(asset.partitioning, asset.family) for asset in found if asset.partitioning != "none"}) <= 1
        )


def test_a_job_over_what_waits_for_others_is_seen() -> None:
    assets = graph(load_recipe(ALL_FAMILIES))
    jobs = {job: [asset.key for asset in found] for job, found in grouped(list(assets.values())).items()}
    joined = {**jobs, "curate_edit": [*jobs["curate_edit"], *jobs.pop("audit_edits")]}
    del joined["audit_edits"]
    assert "curate_edit" in interrupted(joined, assets)


def test_jobs_come_in_an_order_in_which_they_can_be_run() -> None:
    made: set[str] = set()
    recipe = load_recipe(ALL_FAMILIES)
    raw = {f"raw/{family}" for family in recipe.sources.given()}
    for assets in grouped(job_assets(recipe)).values():
        keys = {asset.key for asset in assets}
        assert {key for asset in assets for key in asset.inputs} <= made | keys | raw
        made |= keys


def test_the_executor_takes_the_configuration_of_dagsters_own(tmp_path: Path) -> None:
    project = Project(load_recipe(ALL_FAMILIES), str(tmp_path))
    job = build_definitions(lambda: project).resolve_job_def("curate_t2i")
    config = {"retries": {"disabled": {}}, "step_dependency_config": {"require_upstream_step_success": False}}
    assert dg.validate_run_config(job, {"execution": {"config": config}})
    with pytest.raises(dg.DagsterInvalidConfigError):
        dg.validate_run_config(job, {"execution": {"config": {"retry": {}}}})


def test_one_job_trains_a_tokenizer_whose_decoder_reads_another_family() -> None:
    jobs = grouped(job_assets(load_recipe(ALL_FAMILIES, ["tokenizer.decoder.extra_families=[edit]"])))
    assert {"tokenizer/pixel", "tokenizer/decoder"} <= {asset.key for asset in jobs["train_tokenizer"]}
    assert list(jobs).index("mix_edits") < list(jobs).index("train_tokenizer")


def test_a_later_part_with_unknown_work_is_named_after_its_first_asset() -> None:
    assets = [
        replace(asset, key="edit/reviewed") if asset.key == "edit/audited" else asset
        for asset in job_assets(load_recipe(ALL_FAMILIES))
    ]
    assert "curate_edit_from_edit_reviewed" in grouped(assets)
