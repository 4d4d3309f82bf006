"""Many drops, files and folders: calls and requests are counted, and must not grow faster than the data."""

from __future__ import annotations

import json
import re
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from pathlib import Path

import dagster as dg
import pytest
import sqlalchemy
from botocore.handlers import BUILTIN_HANDLERS
from many_drops import LAST, STAGES, calls, curate, with_drops
from small_project import small_recipe
from tests.waiting import DEADLINE_SECONDS

from nextscale.assets.execution.build import asset_key
from nextscale.assets.execution.sources import report_drops, restore_drops
from nextscale.assets.home.dagster_records import CHECKS_TAG
from nextscale.assets.home.locate import NotReadyError, all_places, current_drops, locate
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import FAMILIES
from nextscale.assets.planner.plan import StageResult, materialize_stale
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, digest, find_manifest
from nextscale.jobs.discovery.discover import discover
from nextscale.jobs.ingest.sources.readers import jsonl
from nextscale.jobs.ingest.sources.settings import JsonlSource
from nextscale.jobs.ingest.sources.shards import Shard

APART = "curation.t2i.across_drops=false"


@pytest.fixture
def requests(s3_root: str) -> Iterator[list[str]]:
    """The kinds of all requests to S3."""
    seen: list[str] = []
    handler = ("before-send.s3", lambda event_name, **_: seen.append(event_name.rpartition(".")[2]))
    BUILTIN_HANDLERS.append(handler)
    yield seen
    BUILTIN_HANDLERS.remove(handler)


@pytest.mark.integration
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


@pytest.mark.integration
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
def test_a_store_is_asked_for_several_manifests_and_receipts_at_a_time(
    s3_root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    project, output = with_drops(s3_root, 3), Output(f"{s3_root}/output")
    drops = discover(project.recipe, project.home, ["t2i"])
    places = curate(project, drops)
    receipts = {name: output.finish_unit(Receipt(unit=name, files=(), counts=Counts())) for name in "ab"}
    find_bytes, both, paired = storage.find_bytes, threading.Barrier(2), []

    def in_pairs(uri: str) -> bytes | None:
        if "/units/" in uri or re.search("scored/t2i-000[12]", uri):
            paired.append(both.wait(DEADLINE_SECONDS))  # one after the other, this would time out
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
