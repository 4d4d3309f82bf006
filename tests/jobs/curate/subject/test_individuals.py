"""A source can declare that each folder shows one individual, and earlier outputs stay readable."""

from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest
from curate.t2i.clean import texture

from nextscale.assets.checks import Published
from nextscale.assets.curate.subject import EVERY_PAIR, GROUPS
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.subject.folder_names import name_subject
from nextscale.jobs.curate.subject.settings import SubjectCuration
from nextscale.jobs.ingest.sources.settings import FolderSource


def write_photos(folder: Path, count: int) -> None:
    folder.mkdir(parents=True)
    for number in range(count):
        texture(np.random.default_rng([number, len(folder.name)]), 96, 96).save(folder / f"{number}.png")


@pytest.mark.parametrize(
    ("folder", "name"),
    [
        ("dog3", "dog"),
        ("pets/my_grey-cat/images", "grey cat"),
        ("img/10_sks dog", "sks dog"),
        ("teapot.zip#train", "teapot"),
        ("猫", "猫"),
        ("n000050", "subject"),
        ("id_0007", "subject"),
        (".", "subject"),
    ],
)
def test_a_subject_is_named_after_its_folder(folder: str, name: str) -> None:
    assert name_subject(folder) == name


@pytest.mark.parametrize("is_declared", [True, False])
def test_only_a_declared_folder_asks_for_the_same_subject(curate, tmp_path: Path, is_declared: bool) -> None:
    write_photos(tmp_path / "in/my_car", 3)
    source = FolderSource(uri=str(tmp_path / "in"), one_subject_per_folder=is_declared)
    folders = curate(source, tmp_path / "home", 1)
    prompts = kept_rows(read_catalogue(folders["confirmed"]))["instruction"].to_pylist()
    same = {"Show the same car in another picture.", "Draw another picture of this car."}
    assert [prompt in same for prompt in prompts] == [is_declared] * 3


def test_a_large_folder_loses_no_image_and_passes_its_checks(curate, tmp_path: Path) -> None:
    write_photos(tmp_path / "in/car", 14)
    source = FolderSource(uri=str(tmp_path / "in"), one_subject_per_folder=True)
    folders = curate(source, tmp_path / "home", 1, max_group=4, pairs_per_picture=5)
    grouped, pairs = (read_manifest(folders[name]) for name in ("grouped", "candidates"))
    assert grouped.counts.kept == 14
    assert 14 <= pairs.counts.kept <= pairs.counts.total <= 14 * 5
    settings = SubjectCuration(max_group=4)
    assert GROUPS.run(Published(folders["grouped"], grouped, {}, settings)).passed
    inputs = {"subject/grouped": [folders["grouped"]]}
    assert EVERY_PAIR.run(Published(folders["candidates"], pairs, inputs, settings)).passed


@pytest.mark.parametrize(
    ("stage", "column", "later"),
    [
        ("grouped", "in_large_group", ("candidates", "confirmed")),
        ("candidates", "adjusted_similarity", ("confirmed",)),
    ],
)
def test_later_stages_read_catalogues_without_the_new_columns(curate, tmp_path, stage, column, later) -> None:
    write_photos(tmp_path / "in/car", 3)
    source = FolderSource(uri=str(tmp_path / "in"))
    folders = curate(source, tmp_path / "home", 1)
    old = read_catalogue(folders[stage]).drop_columns([column])
    pq.write_table(old, Path(folders[stage], "data/catalogue.parquet"))
    for name in later:
        shutil.rmtree(folders[name])
    assert read_manifest(curate(source, tmp_path / "home", 1)["confirmed"]).counts.kept == 3
