"""Splits with compound names, such as `testdev` and `minival`."""

import pytest
from tests.jobs.ingest.sources.listed_files import put
from tests.jobs.ingest.sources.split_layouts import (
    LAYOUTS,
    card,
    fates,
    fates_by_text,
    image,
    parse_source,
    read_all,
)

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.classes import find_classes
from nextscale.jobs.ingest.sources.selection.split_names import find_keyword, is_split
from nextscale.jobs.ingest.sources.survey.scan import scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting

TESTS = (
    "testdev testmini test-dev2017 testdev2015 testA testB test2015 devtest minitest teststd test_challenge "
    "PublicTest PrivateTest TESTMINI holdout"
)
VALIDATIONS = "minival valmini minival2014 miniVal minidev val_unseen"
NAMES = dict.fromkeys(TESTS.split(), "test_split") | dict.fromkeys(VALIDATIONS.split(), "validation")
WORDS = (
    "testimony testudo contest valley testament tester latest protest detest interval festival medieval "
    "minivan valet device devil devkit testbed evaluate household threshold restval trainval"
)


def write_images(folder, *splits):
    put(folder, {f"{split}/{number}.png": image(number) for number, split in enumerate(splits)})


def write_card(folder, *splits):
    files = [{"split": split, "path": f"{split}/*"} for split in splits]
    put(folder, {"README.md": card({"config_name": "default", "data_files": files})})


@pytest.mark.parametrize("layout", ["imagefolder", "tars by name", "jsonl by name", "parquet in folders"])
def test_a_compound_name_is_a_split_in_folders_and_file_names(tmp_path, layout):
    family, source, write = LAYOUTS[layout]
    for number, (name, fate) in enumerate(NAMES.items()):
        put(folder := tmp_path / str(number), write("train", [0]) | write(name, [1]))
        assert fates_by_text(family, folder, **source) == {"record 0": "train", "record 1": fate}, name


def test_a_compound_name_is_a_split_among_classes(tmp_path):
    for number, (name, fate) in enumerate(NAMES.items()):
        write_images(folder := tmp_path / str(number), "cats", "dogs", "birds", name)
        assert fates("t2i", folder)[f"{name}/3.png"] == fate, name
        assert find_classes(["cats/0.png", f"{name}/cats/1.png"])[f"{name}/cats/1.png"] == "cats"


def test_ordinary_words_are_no_splits(tmp_path):
    assert [word for word in WORDS.split() if find_keyword(word) or is_split(word)] == []
    write_images(tmp_path, *WORDS.split(), "testa")
    assert set(fates("t2i", tmp_path).values()) == {"train"}


def test_a_declared_testdev_is_not_trained_on(tmp_path):
    for write in (write_images, write_card):
        write(tmp_path, "validation", "testdev", "test")
    assert fates("t2i", tmp_path) == {
        "validation/0.png": "train",
        "testdev/1.png": "test_split",
        "test/2.png": "test_split",
    }
    setting = Setting("t2i", parse_source("t2i", tmp_path))
    assert "validation is trained on; do not evaluate" in scan(setting, tree_of(setting)).summary.warning


def test_naming_testdev_does_not_select_the_test_split(tmp_path):
    write_images(tmp_path, "train", "test")
    with pytest.raises(UserError, match="no split 'testdev'"):
        read_all("t2i", tmp_path, splits={"train": "testdev"})
