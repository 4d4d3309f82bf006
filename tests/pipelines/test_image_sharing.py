"""Whole commands store and move only the bytes that have changed, and restore lost images."""

import io
import shutil
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from tests.pipelines.test_unified import call
from tests.unified_inputs import as_options

import nextscale
from nextscale.assets.checks import DECODABLE, DOCUMENTS, Published
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.curated_tars import captioned_units, iter_unit

pytestmark = pytest.mark.usefixtures("ray_session")

CAPTIONED, PACKS = ("--select", "t2i/captioned"), ("--select", "packs/finetune")


def make_photo(number):
    """Return a small JPEG that is quick to decode, with noise after its end that makes the file large."""
    rng, file = np.random.default_rng(number), io.BytesIO()
    Image.fromarray(rng.integers(0, 255, (6, 6, 3), np.uint8)).resize((96, 96)).save(file, "JPEG")
    return file.getvalue() + rng.bytes(400_000)


def list_photo_files(numbers):
    files = ({f"{n:03}.jpg": make_photo(n), f"{n:03}.txt": f"photo {n}".encode()} for n in numbers)
    return [file for some in files for file in some.items()]


def write_photos(folder, numbers):
    folder.mkdir(exist_ok=True)
    for name, data in list_photo_files(numbers):
        (folder / name).write_bytes(data)


def succeed(home, *arguments):
    done = call(home, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


def start(home, source, *arguments):
    succeed(
        home, "run", "--recipe", "finetune", *as_options({"replay": None, "sources.t2i": source}), *arguments
    )


def measure(folder):
    return sum(one.bytes for one in storage.list_files(str(folder)) if "/dagster/" not in one.uri)


def read_images(folder):
    pairs = (pair for tar in captioned_units(str(folder)) for pair in iter_unit(str(folder), tar))
    return {one.metadata["source"]: data for one, media in pairs for data in media.values()}


def find_current(home):
    return Path(*nextscale.Project(home=home).folders("t2i/captioned"))


@pytest.fixture(scope="module")
def updated(tmp_path_factory, ray_session):
    """A project after one photo was removed, one added and one recaptioned, and the growth of its home."""
    write_photos(photos := tmp_path_factory.mktemp("sharing") / "photos", range(48))
    start(home := photos.parent / "home", {"kind": "folder", "uri": "photos", "shard_records": 24}, *PACKS)
    before = measure(home)
    (photos / "003.jpg").unlink()
    write_photos(photos, [50])
    (photos / "040.txt").write_text("in the rain")
    succeed(home, "run", *PACKS)
    return photos.parent, (measure(home) - before) / measure(photos)


@pytest.fixture
def home(updated, tmp_path):
    return shutil.copytree(updated[0], tmp_path / "copy") / "home"


def test_an_update_stores_only_what_has_changed(updated):
    assert updated[1] <= 0.1


def test_a_home_copies_its_images_until_sharing_is_turned_on(home):
    before, photos = measure(home), home.parent / "photos"
    (photos / "004.jpg").unlink()
    succeed(home, "run", *CAPTIONED, "--set", "share_images=false")
    assert measure(home) - before > measure(photos)
    succeed(home, "clean", "--yes")
    for file in (*home.rglob("*.index"), *home.rglob("stored-in.json")):
        file.unlink()
    before, files = measure(home), storage.list_files(str(home / "curated"))
    succeed(home, "run", *CAPTIONED, "--set", "share_images=true")
    assert storage.list_files(str(home / "curated")) == files
    succeed(home, "run", *CAPTIONED, "--set", "curation.t2i.captions.template=a {caption}")
    assert measure(home) - before < 0.1 * measure(photos)


def test_the_next_run_restores_a_missing_and_a_damaged_tar(home):
    current = find_current(home)
    outputs = {one: read_images(one) for one in current.parent.iterdir()}
    (first,) = outputs.keys() - {current}
    checked = Published(str(current), manifest := read_manifest(str(current)), {}, None)
    assert DOCUMENTS.run(checked).passed
    assert DECODABLE.run(checked).passed
    (missing := first / "data/000001.tar").unlink()
    assert str(missing) in DOCUMENTS.run(checked).why
    (damaged,) = home.glob("shared-images/*/*.tar")
    damaged.write_bytes(damaged.read_bytes()[::-1])
    assert not DECODABLE.run(checked).passed
    assert str(missing) in call(home, "export-dataset", "-o", "out").stderr
    tokens = storage.list_files(str(home / "tokens"))
    succeed(home, "run", *PACKS)
    assert {one: read_images(one) for one in outputs} == outputs
    assert read_manifest(str(current)).hash == manifest.hash
    assert storage.list_files(str(home / "tokens")) == tokens


def test_clean_leaves_the_images_of_an_unfinished_job_on_a_cluster_in_place(home):
    recipe = home / "recipes/current.yaml"
    recipe.write_text(recipe.read_text().replace("launcher: in_process", "launcher: ray_jobs"))
    images, tars = read_images(current := find_current(home)), sorted(home.rglob("*.tar"))
    (current / "manifest.parquet").rename(home.parent / "manifest")
    assert "curated data and tokens stay" in succeed(home, "clean", "--yes", "--compact")
    assert sorted(home.rglob("*.tar")) == tars
    (home.parent / "manifest").rename(current / "manifest.parquet")
    assert "reclaimable" in succeed(home, "clean", "--yes", "--compact")
    assert not any(make_photo(3) in tar.read_bytes() for tar in home.rglob("*.tar"))
    assert read_images(current) == images


def test_restoring_the_only_output_stores_only_the_lost_images(home):
    succeed(home, "clean", "--yes")
    images, before = read_images(current := find_current(home)), measure(home)
    min(home.rglob("*.tar"), key=lambda tar: tar.stat().st_size).unlink()
    succeed(home, "run", *CAPTIONED)
    assert read_images(current) == images
    assert measure(home) < 1.05 * before
