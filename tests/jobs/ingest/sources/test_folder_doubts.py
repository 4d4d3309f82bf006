"""Pairs are recognised by their names, and a folder that is easy to misread gets a warning."""

import zipfile

import pytest
from web_pages import make_image, write_files

from nextscale.jobs.curate.captions import fallback_caption
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.classes import drop_automatic_folders, is_descriptive
from nextscale.jobs.ingest.sources.read import read_edits
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.ingest.sources.survey.doubts import list_guesses
from nextscale.jobs.ingest.sources.survey.reading import read_folder
from nextscale.jobs.ingest.sources.survey.scan import scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting


def write_pairs(folder, before, after, text=None):
    for n in range(4):
        files = {before.format(n): n, after.format(n): 10 + n}
        write_files(folder, files | ({text.format(n): f"Edit {n}."} if text else {}))
    return str(folder)


@pytest.mark.parametrize(
    "names",
    [
        ("{}_before.jpg", "{}_after.png", "{}.txt"),
        ("a/v1.{}-start.png", "a/v1.{}-end.png", "a/v1.{}-end.txt"),
        ("{}-condlabel.png", "{}.jpg", "{}.txt"),
        ("room{}/before.jpg", "room{}/after.jpg", "room{}/what to do.txt"),
        ("input_{}.png", "output_{}.png", "{}_prompt.txt"),
    ],
)
def test_pairs_are_read_by_their_names(tmp_path, names):
    ((member, _),) = read_folder(write_pairs(tmp_path, *names)).members
    source = member.setting.source
    edits = [one for shard in list_shards("edit", source) for one in read_edits(source, shard, 1 << 20)]
    assert [(one.source, one.inputs, one.output, one.instruction) for one in edits] == [
        (names[1].format(n), (make_image(n),), make_image(10 + n), f"Edit {n}.") for n in range(4)
    ]
    assert "comes from file names alone" in next(list_guesses(member.proposal, member.setting))


@pytest.mark.parametrize(
    "names",
    [("vorher/{}.png", "nachher/{}.png"), ("{}_left.png", "{}_right.png"), ("{}.png", "{}-edited.png")],
)
def test_unclear_pairs_stay_photos_and_are_offered_with_a_doubt(tmp_path, names):
    ((member, _),) = read_folder(write_pairs(tmp_path, *names)).members
    offers = [str(one) for one in member.proposal.alternatives if one.contents.family == "edit"]
    assert (member.family != "edit", len(offers)) == (True, 1)
    assert "direction is a guess" in offers[0]


def read_warning(folder):
    setting = Setting("t2i", FolderSource(uri=str(folder)))
    return scan(setting, tree_of(setting)).summary.warning or ""


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({"model/sample/e1.png": 9, "model/zwx.safetensors": b"0"}, '["model/sample/**"]'),
        ({"filtered_clips/9.png": 9}, "rejects or previews"),
        ({"lists/trainlist01.txt": "img/0.png 1", "lists/testlist01.txt": "img/1.png"}, "no split is taken"),
        ({"sample/9.png": 9, "filtered coffee/8.png": 8}, None),
    ],
)
def test_what_is_probably_no_training_data_gets_a_warning(tmp_path, others, expected):
    warning = read_warning(write_files(tmp_path, {f"img/{n}.png": n for n in range(4)} | others))
    assert expected in warning if expected else not warning


def test_pages_in_a_zip_file_get_a_warning(tmp_path):
    with zipfile.ZipFile(tmp_path / "Export.zip", "w") as archive:
        for n in range(2):
            archive.writestr(f"{n}.md", f"![]({n}/a.png)")
            archive.writestr(f"{n}/a.png", make_image(n))
    assert "2 pages in Export.zip are left out" in read_warning(tmp_path)


def test_names_that_describe_nothing():
    odd = ["100APPLE", "101_FUJI", "2024-05-18", "May 2024", "New folder (2)", "Camera Roll"]
    odd += ["n01440764", "7", "misc"]
    fine = [
        "roses",
        "pets/maine_coon",
        "boeing 747",
        "mayfly",
        "10_zwx kite",
        "2024 Iceland",
        "猫",
        "cameras",
    ]
    assert [name for name in odd + fine if is_descriptive(drop_automatic_folders(name))] == fine


def test_a_caption_skips_the_folders_that_a_camera_a_date_or_a_default_has_named():
    expected = {
        "roses/100APPLE": "roses photo",
        "2024 Iceland/2024-05-18/New folder (2)": "2024 Iceland photo",
        "Camera Roll/May 2024": "photo",
        "pets/maine_coon": "maine coon photo",
        "digits/7": "7 photo",
        "n01440764": "n01440764 photo",
        "class_1": "class 1 photo",
    }
    settings = Captions(fallback="{folder} photo")
    assert {path: fallback_caption(path, settings)[0] for path in expected} == expected
