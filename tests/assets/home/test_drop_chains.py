"""A drop's output depends on all earlier drops, but locating it does not cost more for a later drop."""

from __future__ import annotations

import json
import shutil
from functools import partial
from pathlib import Path

import dagster as dg
import pytest
from many_drops import LAST, STAGES, calls, curate, finish, with_drops
from small_project import small_recipe

from nextscale.assets.home.locate import Locator, NotReadyError, Place, locate
from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.outputs.manifest import input_hashes
from nextscale.jobs.discovery.discover import discover


@pytest.mark.chaos
def test_a_late_drop_costs_no_more_to_place_and_depends_on_all_earlier_ones(tmp_path: Path) -> None:
    project = with_drops(tmp_path, 140)
    drops = discover(project.recipe, project.home, ["t2i"])
    locator, places = Locator(project, drops), curate(project, drops)[-140:]
    costs = [calls(partial(locator.place, LAST, drop)) for drop in drops["t2i"]]
    assert min(costs[-10:]) <= max(costs[1:10])
    assert places[-1].inputs[LAST] == [place.folder for place in places[:-1]]
    for number, unabridged in ((64, True), (65, False)):
        place = places[number]
        name = place.asset.fingerprint(project.recipe, place.partition, input_hashes(place.inputs))
        assert (name == place.fingerprint) == unabridged
    finish(places[3], kept=2)
    same = [old.folder == new.folder for old, new in zip(places, curate(project, drops)[-140:], strict=True)]
    assert same == [True] * 4 + [False] * 136


@pytest.mark.integration
def test_steps_recall_earlier_drops_until_one_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nextscale.assets.home.locate.MOST_HASHES", 3)
    project = with_drops(tmp_path, 8)
    drops = discover(project.recipe, project.home, ["t2i"])
    places = curate(project, drops)[-8:]

    def step(drop: int, project: Project = project) -> Place:
        place = (locator := Locator(project, drops, recall=True)).place(LAST, drops["t2i"][drop])
        locator.remember()
        return place

    first, again, early = (calls(partial(step, drop), "find_manifest") for drop in (7, 7, 1))
    assert again == early < first / 5
    assert (step(7).folder, step(7).inputs) == (places[7].folder, places[7].inputs)

    locator = Locator(project, drops)
    locator.forget(locator.place("t2i/captioned", "t2i-0000"))  # which no later drop reads
    assert calls(partial(step, 7), "find_manifest") == again
    changed = locator.place("t2i/balanced", "t2i-0002")
    finish(changed, kept=2)
    assert step(7).folder == places[7].folder
    locator.forget(changed)
    with pytest.raises(NotReadyError, match="t2i-0002"):
        step(7)
    finish(locate(project, drops, LAST, "t2i-0002"), kept=2)
    assert curate(project, drops)[-1].folder == step(7).folder != places[7].folder

    other = Project(small_recipe("sources.t2i.count=480", "curation.t2i.balance.max_share=0.9"), project.home)
    for key in STAGES[:-1]:
        if not (place := locate(other, drops, key, "t2i-0007")).manifest:
            finish(place)
    with pytest.raises(NotReadyError, match="t2i-0000"):
        step(7, other)


@pytest.mark.chaos
def test_a_run_does_not_trust_what_steps_recall(
    tmp_path: Path, instance: dg.DagsterInstance, monkeypatch: pytest.MonkeyPatch, ray_session: None
) -> None:
    monkeypatch.setattr("nextscale.assets.home.locate.MOST_HASHES", 1)
    project = with_drops(tmp_path, 3)
    folders = [one.folder for one in materialize_stale(project, instance, f"+{LAST}") if one.asset == LAST]
    (listed,) = tmp_path.glob("cache/chains-1/t2i/*")
    makers, links = json.loads(listed.read_text())
    assert [link[1] for link in links] == [Path(folder).name for folder in folders[:2]]
    listed.write_text(json.dumps([makers, [[*link[:2], "other content"] for link in links]]))
    shutil.rmtree(folders[2])
    assert [one.folder for one in materialize_stale(project, instance, LAST)] == folders
