"""One module says which assets hold a family's dataset, and counts its records over all stages."""

import subprocess
import sys
from dataclasses import replace

import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.infra.outputs.catalogue import Counts
from nextscale.pipelines.project import load_recipe
from nextscale.pipelines.workspace.data.dataset import find_datasets, find_final_key


@pytest.fixture(scope="module")
def assets():
    """The demo's assets, with a correcting stage after `edit/mixed`."""
    found = job_assets(load_recipe(ALL_FAMILIES))
    mixed = next(one for one in found if one.key == "edit/mixed")
    read = (mixed.key,)
    return [*found, replace(mixed, key="edit/corrected", corrects=mixed.key, inputs=read, records_from=read)]


def test_a_correcting_stage_holds_the_dataset_once_it_is_built(assets):
    datasets = find_datasets(assets)
    assert (datasets["t2i"].keys, datasets["edit"].keys) == (["t2i/captioned"], ["edit/corrected"])
    assert datasets["edit"].find_built({"edit/mixed", "edit/corrected"}) == ["edit/corrected"]
    assert datasets["edit"].find_built({"edit/audited", "edit/mixed"}) == ["edit/mixed"]
    assert datasets["edit"].find_built({"edit/audited"}) == []
    assert find_final_key(assets, "edit/mixed") == "edit/corrected"
    assert find_final_key(assets, "t2i/captioned") == "t2i/captioned"


def test_restored_records_count_as_kept_and_no_longer_as_rejected(assets):
    dataset = find_datasets(assets)["edit"]
    counts = dict.fromkeys((*dataset.flows[0].stages, "edit/mixed"), Counts(total=23, kept=23))
    counts["edit/scored"] = Counts(total=41, kept=23, rejected={"unchanged": 17}, errored=1)
    before = dataset.count(counts)
    assert (before.is_built, before.describe()) == (False, "23 kept, 17 rejected, 1 errored")
    after = dataset.count(counts | {"edit/corrected": Counts(total=40, kept=39, rejected={"by_user": 1})})
    assert (after.is_built, after.total) == (True, 41)
    assert after.describe() == "39 kept (17 by a correction), 1 rejected, 1 errored"
    assert dataset.count({}) is None


@pytest.mark.integration
def test_the_module_imports_neither_dagster_nor_torch():
    code = "import sys, nextscale.pipelines.workspace.data.dataset; print(*sys.modules)"
    loaded = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=120
    )
    assert not {"dagster", "torch"} & set(loaded.stdout.split())
