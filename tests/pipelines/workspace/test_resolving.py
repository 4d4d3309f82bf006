"""The resolver is a function of a draft and the facts, and the facts are gathered only when needed."""

import builtins
import io
import os
import socket
from contextlib import contextmanager
from dataclasses import replace

import pytest
from tests.releases.resolved_recipes import Command, machine, write_images
from tests.shipped_recipes import list_required_settings

from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.pipelines.migrate.stored_recipes import convert_stored_recipes
from nextscale.pipelines.workspace.recipes.drafting import start_draft
from nextscale.pipelines.workspace.recipes.facts import Facts, Machines
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.gathering import gather_facts
from nextscale.pipelines.workspace.recipes.resolving import resolve

IMAGES = "sources.t2i.uri=few"
CPU, NODE = Machines("cpu", cores=2), Machines("cuda", gpus=8, cores=64)


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_images(tmp_path)


@contextmanager
def forbid_io():
    def refuse(*arguments, **_):
        raise AssertionError(f"I/O on {arguments[:1]}")

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in (
            (builtins, "open"),
            (io, "open"),
            (os, "stat"),
            (os, "scandir"),
            (socket, "socket"),
        ):
            patch.setattr(owner, name, refuse)
        yield


@pytest.mark.parametrize("gpus", [0, 8])
@pytest.mark.parametrize("name", ["unified", "photos", "folder", "nextflow", "finetune", "demo"])
def test_resolving_does_no_io_and_changes_no_argument(name, gpus):
    draft = start_draft("home", name, [IMAGES] * (name != "demo"))
    with machine(Command(None, (), gpu=gpus)):
        facts = gather_facts(draft)
    before = draft.known.model_dump(), draft.layers.model_dump(), repr(facts)
    first = resolve(draft, facts)  # It imports the modules that are loaded on demand.
    with forbid_io():
        second = resolve(draft, facts)
    assert (second.recipe, second.draft) == (first.recipe, first.draft)
    assert (draft.known.model_dump(), draft.layers.model_dump(), repr(facts)) == before


def test_that_check_notices_the_io_of_gathering():
    draft = start_draft("home", "finetune", [IMAGES])
    with pytest.raises(AssertionError, match="I/O"), forbid_io():
        gather_facts(draft)


@pytest.mark.parametrize(
    ("machines", "side", "count", "expected"),
    [
        (CPU, 1024, 300, (128, 4, 1)),
        (NODE, 1024, 300, (256, 4, 8)),
        (NODE, 100, 20_000, (128, 8, 8)),
        (replace(NODE, gpus=1), 1024, 1e8, (256, 16, 1)),
    ],
)
def test_the_facts_alone_decide_the_size_the_model_and_the_workers(machines, side, count, expected):
    facts = Facts(machines=machines, sides=[side], images=Records(count=count), records=count)
    found = resolve(start_draft("home", "photos", ["sources.t2i.uri=nowhere"]), facts)
    recipe, origins = found.recipe, found.draft.merged.origins
    assert (found.draft.fit.pixels, recipe.model.sizes.layers, recipe.stages["pretrain"].workers) == expected
    assert origins["sources.t2i.uri"].layer.name == "user"


def test_a_home_with_a_fit_inspects_neither_the_machines_nor_the_images():
    with machine(Command(None, ())):
        assert gather_facts(start_draft("home", "unified", [IMAGES])).images.count == 1
        draft_with_fit("home", "unified", [IMAGES]).keep_recipe()
        for recipe in ("unified", None):
            facts = gather_facts(start_draft("home", recipe, [IMAGES, "seed=1"]))
            assert (facts.machines, facts.sides, facts.images.count) == (None, (), 0)


@pytest.mark.parametrize("gpus", [0, 8])
@pytest.mark.parametrize("name", ["unified-continue", "one-node"])
def test_a_copy_of_a_recipe_that_includes_another_runs_as_its_name_does(tmp_path, name, gpus):
    (tmp_path / "mine.yaml").write_text(list_shipped_files()[name].read_text())
    with machine(Command(None, (), gpu=gpus)):
        named, copied = (
            draft_with_fit("home", one, list_required_settings(name)) for one in (name, "mine.yaml")
        )
    assert copied.recipe == named.recipe


def list_held_out(*settings, recipe="nextflow"):
    with machine(Command(None, (), gpu=8)):
        workspace = draft_with_fit("home", recipe, [IMAGES, "expected.t2i.count=1e8", *settings])
        workspace.keep_recipe()
    return [stage.packing.held_out for stage in workspace.recipe.stages.values()]


def test_a_rule_can_lower_the_held_out_fraction_of_all_stages_and_a_setting_raises_the_earlier_ones():
    assert list_held_out() == [0.005] * 5
    assert list_held_out("stages.continued.packing.held_out=0.02") == [0.02] * 4 + [0.005]


def test_a_home_of_release_0_8_keeps_the_fractions_that_it_has_held_out(tmp_path):
    list_held_out()
    convert_stored_recipes(str(tmp_path / "home"))
    assert list_held_out() == [0.1] * 4 + [0.005]


def test_a_new_fit_splits_the_batch_after_a_setting_that_replaces_an_earlier_one():
    with machine(Command(None, (), gpu=8)):
        draft_with_fit("home", "photos", [IMAGES, "model.sizes.layers=2"]).keep_recipe()
        stage = draft_with_fit("home", None, ["model.pretrained=builtin"], "auto").recipe.stages["pretrain"]
    assert (stage.workers, stage.packs_per_step) == (8, 8)
