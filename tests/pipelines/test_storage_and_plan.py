"""A first run of `unified` stores each image and each view once, and `plan` learns from that run."""

import json
import re
import shutil
from collections import namedtuple
from pathlib import Path

import pytest
from tests.pipelines.test_image_sharing import make_photo, measure, read_images, succeed, write_photos
from tests.pipelines.test_unified import call
from tests.unified_inputs import STAGES, as_options, write_unified_inputs

import nextscale
from nextscale.assets.execution import build, run_slots
from nextscale.assets.home.measurements import Measurement
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.pipelines.workspace.cleanup.disk_usage import usage_of

pytestmark = [pytest.mark.integration, pytest.mark.core, pytest.mark.usefixtures("ray_session")]

PHOTOS, VIEWS, PACKS = 24, 6, ("--select", "packs/pretrain_large")
SIZES = {"kilobytes": 402, "megapixels": 0.0092, "captioned": 1}
Usage = namedtuple("Usage", "total used free")


def list_options(root, **more):
    """Write the photos and the networks, and return the options for two stages with equal packs."""
    settings = write_unified_inputs(root / "networks")
    write_photos(root / "photos", range(PHOTOS))
    settings |= {
        "sources.t2i.uri": "photos",
        "sources.t2i.shard_records": 8,
        "curation.t2i.main_subject": None,
    }
    settings |= {"reinforcement": None, "metrics": None, "tokens.views.count": VIEWS}
    for stage in STAGES:
        settings |= {f"stages.{stage}.{key}": one for key, one in (("level", "large"), ("workers", 1))}
    del settings["curation.t2i.main_subject.encoder"]
    return ["--recipe", "unified-scratch", *as_options(settings | more)]


@pytest.fixture(scope="module")
def first_run(tmp_path_factory, ray_session):
    root = tmp_path_factory.mktemp("once")
    assert "will write" not in succeed(root / "home", "run", *list_options(root), *PACKS)
    return root


@pytest.fixture
def home(first_run, tmp_path):
    return shutil.copytree(first_run, tmp_path / "copy") / "home"


def find(home, key):
    return Path(*nextscale.Project(home=home).folders(key))


def list_held(home):
    data = b"".join(path.read_bytes() for path in home.rglob("*") if path.is_file())
    return [number for number in range(PHOTOS) if make_photo(number)[-200:] in data]


def plan(home, *more):
    found = json.loads(
        next(one for one in succeed(home, "plan", "--json", *more).splitlines() if one[:1] == "{")
    )
    return found | {"assets": {one["asset"]: one for one in found["assets"]}}


def test_questions_about_photos_do_not_store_them_again(first_run):
    home = first_run / "home"
    assert measure(home / "curated") <= 1.3 * measure(first_run / "photos")
    captioned, written = (find(home, key) for key in ("t2i/captioned", "understanding/written"))
    assert len(read_images(written)) == PHOTOS
    assert read_images(written) == read_images(captioned)
    assert (len(list(captioned.glob("data/*.tar"))), list(written.glob("data/*.tar"))) == (3, [])


def test_equal_packs_are_one_set_of_files_with_each_view_once(first_run):
    first, second = (find(first_run / "home", f"packs/{stage}") for stage in STAGES)
    paths = read_manifest(str(second)).paths(".parquet")
    assert paths
    assert all((first / path).samefile(second / path) for path in paths)
    reader, views = PackReader([str(second)]), {}
    for document in (one for number in range(len(reader)) for one in reader[number]):
        views.setdefault(document.sample_id, []).append(document.views)
    assert max(map(len, views.values())) > 1
    assert all(sum(own) == max(VIEWS, len(own)) for own in views.values())


def test_a_purge_reaches_both_families_and_both_stages(home):
    succeed(home, "forget", "002.jpg", "--purge", "--yes")
    assert list_held(home) == [one for one in range(PHOTOS) if one != 2]
    succeed(home, "run", *PACKS)
    assert len(read_images(find(home, "understanding/written"))) == PHOTOS - 1
    assert read_manifest(str(find(home, "packs/pretrain_large"))).counts.kept


def test_clean_keeps_the_images_that_only_the_other_family_has(home):
    succeed(
        home, "run", "--set", "curation.t2i.captions.template=a photo: {caption}", "--select", "t2i/captioned"
    )
    succeed(home, "clean", "--yes")
    succeed(home, "run", "--select", "understanding/written")
    assert len(read_images(find(home, "understanding/written"))) == PHOTOS
    assert measure(home) <= 1.3 * measure(home.parent / "photos") + measure(home / "cache") + 3e6


def test_plan_uses_a_measurement_unless_it_is_damaged_or_foreign_or_of_other_photos(home):
    (path,) = (home / "dagster/measurements/t2i/scored").iterdir()
    own = Measurement.model_validate_json(path.read_bytes())
    assert (own.records, own.sizes) == (PHOTOS, pytest.approx(SIZES, rel=0.01))
    assert own.core_seconds > 0
    slow = own.model_copy(update={"records": 1000, "kept": 500, "worker_seconds": 3.6e6})

    def plan_with(text, **sizes):
        path.write_text(text)
        found = plan(home, "--set", f"expected.t2i={json.dumps(SIZES | sizes | {'count': 1e4})}")
        return round(found["assets"]["t2i/scored"]["cpu_hours"], -1), found

    hours, found = plan_with(slow.model_dump_json())
    assert (hours, found["assets"]["t2i/filtered"]["records"]) == (10_000, 5000)
    assert [one["asset"] for one in found["slowest"]][:1] == ["t2i/scored"]
    assert all(one["advice"] for one in found["slowest"])
    for change in (
        {"hardware": "Other"},
        {"code_version": "0"},
        {"worker_seconds": -1},
        {"format": 2},
        {"is_partial": True},
        {"kept": 0},
    ):
        assert plan_with(json.dumps(slow.model_dump() | change))[0] == 0
    assert plan_with(slow.model_dump_json()[:-9])[0] == 0
    for other in ({"kilobytes": 100}, {"megapixels": 1}, {"captioned": 0}):
        hours, found = plan_with(slow.model_dump_json(), **other)
        assert (hours, "--set expected.t2i.kilobytes=402" in found["notes"][0]) == (0, True)


def test_a_large_machine_is_planned_with_several_drops_at_a_time_unless_told_otherwise(home):
    large = ("--cpus", "96", "--set", "expected.t2i.count=1e6")
    usual, single = (plan(home, *large, *more) for more in ((), ("--runs", "1")))
    assert (usual["cluster"]["runs"], single["cluster"]["runs"]) == (48, 1)
    assert usual["assets"]["t2i/scored"]["seconds"] < single["assets"]["t2i/scored"]["seconds"]


def test_the_planned_bytes_of_tokens_include_the_cached_latents(home):
    planned = plan(home)["assets"]
    real = sum(path.stat().st_size for path in (home / "cache/latents-1").rglob("*") if path.is_file())
    assert planned["tokens/t2i"]["bytes"] - planned["tokens/understanding"]["bytes"] == pytest.approx(
        real, rel=0.3
    )


def test_a_later_build_updates_only_the_fraction_that_is_kept(home):
    (path,) = (home / "dagster/measurements/t2i/filtered").iterdir()
    before = Measurement.model_validate_json(path.read_bytes())
    for number in range(1, PHOTOS // 2 + 1):
        (home.parent / f"photos/{number:03}.jpg").write_bytes(make_photo(0))
    succeed(home, "run", "--select", "t2i/filtered")
    assert Measurement.model_validate_json(path.read_bytes()) == before.model_copy(
        update={"kept": PHOTOS / 2}
    )


def test_damaged_packs_are_not_linked_again(home):
    first, second = (find(home, f"packs/{stage}") for stage in STAGES)
    next(first.glob("data/packs-*")).write_bytes(b"damaged")
    shutil.rmtree(second)
    done = call(home, "run", *PACKS)
    assert done.returncode
    assert f"{first.name}: data/packs-00000.parquet is damaged" in done.stderr


def test_clean_counts_linked_packs_once(first_run):
    home = first_run / "home"
    usage, folders = usage_of(str(home)), [str(find(home, f"packs/{stage}")) for stage in STAGES]
    inodes = {one.stat().st_ino: one.stat().st_size for one in (home / "packs").rglob("*") if one.is_file()}
    assert usage.of(folders) == sum(inodes.values()) > 5 * usage.of(folders[1:])


def test_continuing_on_limited_packs_brings_in_more_data(home):
    limits = {f"stages.{stage}.packing.max_packs": 2 for stage in STAGES}
    shown = succeed(home, "run", *as_options(limits), "--select", "training/pretrain_small")
    assert "warning: stages.pretrain_small.packing.max_packs leaves out" in shown
    before = read_manifest(str(find(home, "packs/pretrain_small"))).counts.kept
    succeed(home, "continue", "--stage", "pretrain_small", "--steps", "2")
    assert read_manifest(str(find(home, "packs/pretrain_small"))).counts.kept > before
    stage = nextscale.Project(home=home).recipe("stages.pretrain_small.resume_from")
    assert stage[0]["value"].endswith("@6")


def test_a_run_warns_before_it_starts_if_the_disk_is_too_small(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(10**9, 0, 5_000_000))
    options, home = list_options(tmp_path), tmp_path / "home"
    assert "will write" not in succeed(home, "run", *options, "--select", "t2i/filtered")
    with monkeypatch.context() as unknown:  # Some network file systems report no size.
        unknown.setattr(shutil, "disk_usage", lambda _: Usage(0, 0, 0))
        assert not [line for line in plan(home)["warnings"] if "will write" in line]
    assert [line for line in plan(home)["warnings"] if "will write" in line]
    shown = succeed(home, "run", "--select", "t2i/captioned")
    assert re.search(r"will write about (9|10) MB \(t2i/captioned", shown).start() < shown.index("]: started")


def test_a_large_machine_filters_its_drops_on_workers_with_the_same_result(tmp_path, monkeypatch):
    monkeypatch.setattr(run_slots, "MIN_RECORDS_ON_WORKER", 1)
    options, hashes, moved = list_options(tmp_path, **{"sources.t2i.drop_shards": 1}), [], []
    run_on_worker = build.run_on_worker
    monkeypatch.setattr(
        build, "run_on_worker", lambda *given: moved.append(given[1].asset) or run_on_worker(*given)
    )
    for runs in ("1", "3"):
        assert not moved
        monkeypatch.setenv(run_slots.VARIABLE, runs)
        succeed(home := tmp_path / runs, "run", *options, "--select", "t2i/balanced")
        hashes.append(
            [read_manifest(one).hash for one in nextscale.Project(home=home).folders("t2i/balanced")]
        )
    assert (moved.count("t2i/filtered"), len(hashes[0]), hashes[0]) == (3, 3, hashes[1])
