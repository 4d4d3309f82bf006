"""Many drops, files and folders: calls and requests are counted, and must not grow faster than the data."""

from __future__ import annotations

import cProfile
import json
import re
import shutil
import sqlite3
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import dagster as dg
import pytest
import sqlalchemy
from botocore.handlers import BUILTIN_HANDLERS
from small_project import small_recipe

from nextscale.assets.execution.build import CHECKS_TAG, asset_key
from nextscale.assets.execution.sources import report_drops, restore_drops
from nextscale.assets.home.locate import Locator, NotReadyError, Place, all_places, current_drops, locate
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import FAMILIES, Drops
from nextscale.assets.planner.plan import StageResult, materialize_stale
from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.manifest import Manifest, Output, Receipt, digest, find_manifest, input_hashes
from nextscale.jobs.sources import jsonl
from nextscale.jobs.sources.discover import discover
from nextscale.jobs.sources.settings import JsonlSource
from nextscale.jobs.sources.shards import Shard

LAST = "t2i/deduplicated"
STAGES = ("t2i/scored", "t2i/filtered", "t2i/topics", "t2i/balanced", LAST)
APART = "curation.t2i.across_drops=false"


def with_drops(home: object, count: int) -> Project:
    return Project(small_recipe(f"sources.t2i.count={60 * count}"), str(home))


def finish(place: Place, kept: int = 1) -> Place:
    counts = Counts(total=kept, kept=kept)
    Output(place.folder).commit(Manifest(asset="", partition=None, fingerprint="", files=(), counts=counts))
    return place


def curate(project: Project, drops: Drops) -> list[Place]:
    """Finish what is not finished, with empty manifests."""
    locator = Locator(project, drops)
    places = (locator.place(key, drop) for key in STAGES for drop in drops["t2i"])
    return [place if find_manifest(place.folder) else finish(place) for place in places]


def calls(work: Callable[[], object], name: str = "") -> int:
    """How often the work calls functions that have this in their name."""
    with cProfile.Profile() as profile:
        work()
    return sum(one.callcount for one in profile.getstats() if name in getattr(one.code, "co_name", ""))


@pytest.fixture
def requests(s3_root: str) -> Iterator[list[str]]:
    """The kinds of all requests to S3."""
    seen: list[str] = []
    handler = ("before-send.s3", lambda event_name, **_: seen.append(event_name.rpartition(".")[2]))
    BUILTIN_HANDLERS.append(handler)
    yield seen
    BUILTIN_HANDLERS.remove(handler)


def test_only_new_drops_cost_requests(
    s3_root: str, requests: list[str], instance: dg.DagsterInstance
) -> None:
    def discovery(drops: int) -> int:
        requests.clear()
        report_drops(with_drops(s3_root, drops), instance, ["t2i"])
        return len(requests)

    one, one_again, three, three_again = map(discovery, (1, 1, 3, 3))
    assert one_again == three_again < one < three


def test_a_manifest_costs_one_request(s3_root: str, requests: list[str]) -> None:
    made = Output(s3_root).commit(
        Manifest(asset="", partition=None, fingerprint="", files=(), counts=Counts())
    )
    assert (find_manifest(s3_root), find_manifest(f"{s3_root}/none")) == (made, None)
    assert requests == ["PutObject", "GetObject", "GetObject"]


def test_a_listing_costs_one_request_per_page(
    s3_root: str, requests: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MOTO_S3_DEFAULT_MAX_KEYS", "2")
    uris = [f"{s3_root}/in/{name}/a" for name in ("a b", "a%20b", "a+b", "b", "é")]
    for uri in (*uris, f"{s3_root}/inner"):
        storage.publish_bytes(uri, b"")
    requests.clear()
    assert [file.uri for file in storage.list_files(f"{s3_root}/in")] == uris
    assert storage.list_files(f"{s3_root}/none") == []
    assert requests == ["ListObjectsV2"] * 4


def test_a_run_reads_each_fresh_manifest_once(tmp_path: Path, instance: dg.DagsterInstance) -> None:
    project = with_drops(tmp_path, 3)
    drops = report_drops(project, instance, ["t2i"])
    for place in curate(project, drops)[-3:]:
        code = place.asset.code_version(project.recipe)
        tags = {
            "dagster/data_version": str(place.content),
            "dagster/code_version": code,
            CHECKS_TAG: "passed",
        }
        instance.report_runless_asset_event(
            dg.AssetMaterialization(asset_key(LAST), partition=place.partition, tags=tags)
        )
    run = calls(lambda: list(materialize_stale(project, instance, LAST, drops)), "find_manifest")
    assert run == calls(lambda: locate(project, drops, LAST, "t2i-0002").manifest, "find_manifest") > 0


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


@pytest.mark.chaos
def test_a_store_is_asked_for_several_manifests_and_receipts_at_a_time(
    s3_root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    project, output = with_drops(s3_root, 3), Output(f"{s3_root}/output")
    drops = discover(project.recipe, project.home, ["t2i"])
    places = curate(project, drops)
    receipts = {name: output.finish_unit(Receipt(unit=name, files=(), counts=Counts())) for name in "ab"}
    find_bytes, both, paired = storage.find_bytes, threading.Barrier(2, timeout=60), []

    def in_pairs(uri: str) -> bytes | None:
        if "/units/" in uri or re.search("scored/t2i-000[12]", uri):
            paired.append(both.wait())  # one after the other, this would time out
        return find_bytes(uri)

    monkeypatch.setattr(storage, "find_bytes", in_pairs)
    assert output.receipts() == receipts
    found = all_places(with_drops(s3_root, 3), {family: [] for family in FAMILIES} | drops)
    assert [one.folder for one in found if one.asset.key in STAGES] == [one.folder for one in places]
    assert len(paired) == 4


def test_drops_that_are_not_compared_do_not_wait_for_each_other(
    curated: tuple[Project, dg.DagsterInstance, list[StageResult]],
    tmp_path: Path,
    instance: dg.DagsterInstance,
) -> None:
    home = shutil.copytree(
        curated[0].home, str(tmp_path / "home"), ignore=shutil.ignore_patterns("dagster", "deduplicated")
    )
    project = Project(small_recipe(APART), home)
    restore_drops(project, instance)
    (made,) = materialize_stale(project, instance, LAST, {"t2i": ["t2i-0001"]})
    assert made.counts.kept == made.counts.total > 0
    with pytest.raises(NotReadyError, match="t2i-0000"):
        locate(Project(small_recipe(), home), current_drops(instance), LAST, "t2i-0001")


def test_lists_in_many_folders_are_not_compared_with_all_files(tmp_path: Path) -> None:
    for n in range(200):
        storage.publish_bytes(f"{tmp_path}/{n}/a.jsonl", b'{"image": "b/c.png"}')

    def listed(folders: int) -> list[Shard]:
        names = [f"{tmp_path}/{n}/{name}" for n in range(folders) for name in ("a.jsonl", "b/c.png")]
        return jsonl.list_shards(
            JsonlSource(uri=str(tmp_path)), [storage.FileInfo(one, 1, "v") for one in names]
        )

    assert listed(11)[1].files[0].version == digest(["v", digest(["b/c.png 1 v"])])
    assert calls(lambda: listed(200)) < 11 * calls(lambda: listed(20))


@pytest.mark.chaos
def test_more_drops_than_sqlite_takes_in_a_statement(tmp_path: Path, instance: dg.DagsterInstance) -> None:
    def default_limit(connection: sqlite3.Connection, _: object) -> None:  # Debian raises it
        connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, 32_766)

    project, drops = with_drops(tmp_path, 1), [f"t2i-{n:04d}" for n in range(36_000)]
    discover(project.recipe, project.home, ["t2i"])
    (current,) = tmp_path.glob("raw/t2i/current/*")
    current.write_text(json.dumps(dict.fromkeys(drops, "f"), sort_keys=True))
    sqlalchemy.event.listen(sqlalchemy.Engine, "connect", default_limit)
    try:
        with pytest.raises(sqlalchemy.exc.OperationalError, match="too many SQL variables"):
            instance.add_dynamic_partitions("at_once", drops)
        restore_drops(project, instance)
    finally:
        sqlalchemy.event.remove(sqlalchemy.Engine, "connect", default_limit)
    assert current_drops(instance)["t2i"] == drops
