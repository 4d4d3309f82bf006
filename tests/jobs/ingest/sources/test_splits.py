"""A dataset's own splits: how they are found, what each is used for, and what is said about them."""

import logging
import random

import pytest
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.ingest.sources.split_layouts import (
    FORMS,
    KEYWORDS,
    LAYOUTS,
    card,
    fates,
    fates_by_text,
    image,
    parquet,
    parse_source,
    read_all,
    table,
    tar,
    zipped,
)

from nextscale.infra.errors import UserError
from nextscale.jobs.discovery.discover import discover, inventory_of, list_shards, raw_outputs
from nextscale.jobs.ingest.sources.classes import find_classes
from nextscale.jobs.ingest.sources.read import read_links
from nextscale.jobs.ingest.sources.survey.scan import scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.pipelines import recipes
from nextscale.pipelines.workspace.recipes.reading import read_recipe

FATES = {"train": "train", "validation": "validation", "test": "test_split"}
TEXTS = {"kind": "table", "columns": {"text": "text"}}
PHOTOS = f"{recipes.__path__[0]}/photos.yaml"


def images(*names):
    return {name: image(number) for number, name in enumerate(names)}


def summary_of(family, folder, **settings):
    setting = Setting(family, parse_source(family, folder, **settings))
    return scan(setting, tree_of(setting)).summary


def write_random_dataset(folder, layout, rng):
    """Write the layout with random names for its splits, and return the split of each text."""
    form, truth = rng.choice(FORMS), {}
    for split in ["train", *rng.sample(["validation", "test"], rng.randint(1, 2))]:
        ids = range(len(truth), len(truth) + rng.randint(2, 4))
        put(folder, LAYOUTS[layout][2](form.format(rng.choice(KEYWORDS[split])), ids))
        truth |= {f"record {one}": split for one in ids}
    return truth


def load_with_datasets(folder, cache, config=None):
    import datasets

    loaded = datasets.load_dataset(str(folder), config, cache_dir=str(cache))
    return {
        text: split
        for split, rows in loaded.items()
        for text in rows["text" if "text" in rows.column_names else "txt"]
    }


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_layout_gives_the_splits_that_were_written(tmp_path, layout):
    family, source, _ = LAYOUTS[layout]
    for seed in range(6):
        truth = write_random_dataset(folder := tmp_path / str(seed), layout, random.Random(f"{layout}{seed}"))
        assert fates_by_text(family, folder, **source) == {
            text: FATES[split] for text, split in truth.items()
        }
        assert set(fates_by_text(family, folder, **source, splits="all").values()) == {"train"}


@pytest.mark.integration
@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_record_is_in_the_split_that_datasets_gives_it(tmp_path, layout):
    family, source, _ = LAYOUTS[layout]
    for seed in range(5):
        write_random_dataset(folder := tmp_path / f"set{seed}", layout, random.Random(f"{seed}{layout}"))
        theirs = load_with_datasets(folder, tmp_path / "cache")
        assert len(set(theirs.values())) > 1
        assert fates_by_text(family, folder, **source) == {
            text: FATES[split] for text, split in theirs.items()
        }


def write_two_configurations(folder):
    files = {
        f"{name}.parquet": parquet([{"text": name}]) for name in ("en/a", "en/test", "en/c", "de/a", "de/b")
    }
    english = [
        {"split": "train", "path": "en/test*"},
        {"split": "validation", "path": ["en/a.parquet"]},
        {"split": "test", "path": "en/c.*"},
    ]
    german = {"config_name": "de", "data_dir": "de", "data_files": "*.parquet"}
    put(
        folder,
        files | {"README.md": card({"config_name": "en", "default": True, "data_files": english}, german)},
    )


def test_a_card_overrules_names_and_chooses_a_configuration(tmp_path):
    write_two_configurations(tmp_path)
    expected = {"en/test": "train", "en/a": "validation", "en/c": "test_split"}
    assert fates_by_text("text", tmp_path, **TEXTS) == expected
    assert fates_by_text("text", tmp_path, **TEXTS, config="de") == {"de/a": "train", "de/b": "train"}
    summary = summary_of("text", tmp_path, **TEXTS)
    assert (summary.ignored[0].reason, summary.warning) == (
        "in another configuration of the dataset card",
        None,
    )
    with pytest.raises(UserError, match=r"no configuration 'fr'.*: en, de"):
        read_all("text", tmp_path, **TEXTS, config="fr")


@pytest.mark.integration
@pytest.mark.parametrize("config", [None, "de"])
def test_a_card_is_read_as_datasets_reads_it(tmp_path, config):
    write_two_configurations(folder := tmp_path / "set")
    theirs = load_with_datasets(folder, tmp_path / "cache", config)
    assert fates_by_text("text", folder, **TEXTS, config=config) == {k: FATES[v] for k, v in theirs.items()}


@pytest.mark.parametrize(
    "text",
    [
        "# No header",
        "---\n[\n---",
        "---\nconfigs: 7\n---",
        "---\nconfigs: [{data_files: [{split: [a]}]}]\n---",
    ],
)
def test_a_card_without_usable_configurations_changes_nothing(tmp_path, text):
    files = {f"{name}.parquet": parquet([{"text": name}]) for name in ("train", "test")} | {"README.md": text}
    assert fates_by_text("text", tmp_path, files, **TEXTS) == {"train": "train", "test": "test_split"}


def test_a_broad_training_pattern_of_a_card_does_not_take_the_test_files(tmp_path):
    patterns = [{"split": "train", "path": "data/*"}, {"split": "test", "path": "data/b.*"}]
    files = {f"data/{name}.parquet": parquet([{"text": name}]) for name in "ab"}
    files["README.md"] = card({"config_name": "default", "data_files": patterns})
    assert fates_by_text("text", tmp_path, files, **TEXTS) == {"a": "train", "b": "test_split"}


def test_include_reaches_another_configuration_only_if_the_default_has_no_match(tmp_path):
    write_two_configurations(tmp_path)
    assert set(fates_by_text("text", tmp_path, **TEXTS, include="*.parquet")) == {"en/test", "en/a", "en/c"}
    assert set(fates_by_text("text", tmp_path, **TEXTS, include="de/**")) == {"de/a", "de/b"}


def test_train_and_test_are_splits_beside_as_many_other_folders():
    assert set(find_classes(["train/1.png", "test/1.png", "extra/1.png", "unlabeled/1.png"]).values()) == {
        "",
        "extra",
        "unlabeled",
    }


def test_shards_may_name_any_split(tmp_path):
    names = ("train", "dev", "test_hard", "extra")
    put(tmp_path, {f"data/{name}-00000-of-00001-9f.parquet": parquet([{"text": name}]) for name in names})

    def find(**settings):
        found = fates("text", tmp_path, by=lambda one: one.source[5:].partition("-")[0], **TEXTS, **settings)
        return list(map(found.get, names))

    assert find() == [*FATES.values(), "other_split"]
    chosen = {"train": ["val", "extra"], "held_out": "test_hard"}
    assert find(splits=chosen) == ["other_split", "train", "validation", "train"]


ROWS = [{"text": f"it is {name}", "split": name} for name in ("train", "val", "test", "restval")]


@pytest.mark.parametrize(
    ("name", "content", "source"),
    [
        ("test.parquet", parquet(ROWS), TEXTS),  # Flickr30k is published in this way.
        ("a.parquet", parquet(ROWS), {"kind": "megamath"}),
        ("a.jsonl", lines(ROWS), {"kind": "jsonl"}),
        ("a.csv", table(ROWS), TEXTS),
    ],
)
def test_a_column_gives_each_row_its_split(tmp_path, name, content, source):
    assert list(fates("text", tmp_path, {name: content}, **source).values()) == [
        *FATES.values(),
        "other_split",
    ]


def test_a_column_is_only_guessed_from_its_name_and_its_values(tmp_path):
    put(
        tmp_path, {"a.jsonl": lines({"text": "a", "fold": name, "subset": "x"} for name in ("train", "test"))}
    )
    assert list(fates("text", tmp_path, kind="jsonl").values()) == ["train", "train"]
    assert list(fates("text", tmp_path, kind="jsonl", splits={"column": "fold"}).values())[1] == "test_split"
    with pytest.raises(UserError, match=r"no column 'part'.*text, fold, subset"):
        read_all("text", tmp_path, kind="jsonl", splits={"column": "part"})


FLAT = images("images/a.png", "images/b.png", "images/c.png")
NAMED = list(zip("abc", ("train", "val", "test"), strict=True))


@pytest.mark.parametrize(
    ("files", "settings"),
    [
        (images("Train/x/a.png", "Val/x/b.png", "Test/c.png"), {}),
        (images("x/train/a.png", "x/val/b.png", "y/test/c.png", "y/train/d.png"), {}),
        (images("trainA/a.png", "valA/b.png", "testA/c.png"), {}),
        (images("train_a.png", "val_b.png", "test_c.png"), {}),
        ({"all.zip": zipped(images("train/a.png", "val/b.png", "test/c.png"))}, {}),
        ({f"{split}.zip": zipped(images(f"{name}.png")) for name, split in NAMED}, {}),
        (FLAT | {f"meta/{split}.txt": f"{name}\n" for name, split in NAMED}, {}),
        (FLAT | {f"{split}.txt": f"images/{name}.png 3\n" for name, split in NAMED}, {}),
        (FLAT | {f"{split}.csv": f"file,label\n{name}.png,1\n" for name, split in NAMED}, {}),
        (FLAT | {"labels.csv": table([{"id": f"{name}.png", "Split": split} for name, split in NAMED])}, {}),
        (
            FLAT | {f"images/{n}.json": lines([{"part": split}]) for n, split in NAMED},
            {"splits": {"column": "part"}},
        ),
        ({"all.tar": tar(images("train/a.png", "val/b.png", "test/c.png"))}, {"kind": "webdataset"}),
    ],
)
def test_photos_get_their_splits_from_folders_names_and_lists(tmp_path, files, settings):
    found = fates("t2i", tmp_path, files, lambda record: record.source[-5], **settings)
    assert list(map(found.get, "abc")) == list(FATES.values())


@pytest.mark.parametrize("source", [{"kind": "jsonl"}, {"kind": "table", "columns": {"image": "image"}}])
def test_rows_get_the_splits_of_their_images_folders(tmp_path, source):
    files = images("train/a.png", "val/b.png", "test/c.png")
    files["all.jsonl"] = lines({"image": name, "caption": "it"} for name in files)
    assert list(fates("t2i", tmp_path, files, **source).values()) == list(FATES.values())


@pytest.mark.parametrize("path", ["{split}/{side}/1.png", "{side}/{split}/1.png"])
def test_pairs_have_their_splits_above_or_below_the_two_folders(tmp_path, path):
    put(
        tmp_path,
        images(*(path.format(split=one, side=side) for one in FATES for side in ("control", "target"))),
    )
    edits = read_all("edit", tmp_path, instruction="do it")
    assert {one.source: one.reason or one.split for one in edits} == {
        path.format(split=split, side="target"): fate for split, fate in FATES.items()
    }
    assert all(edit.output == (tmp_path / edit.source).read_bytes() for edit in edits)


def test_a_test_row_is_not_downloaded(tmp_path):
    put(tmp_path, {"a.csv": table([{"url": f"http://a.example/{one}.jpg", "split": one} for one in FATES])})
    for settings in ({"kind": "urls"}, {"kind": "table", "columns": {"image": "url"}, "fetch": {}}):
        source = parse_source("t2i", tmp_path, **settings)
        links = [link for shard in list_shards("t2i", source) for link in read_links(source, shard)]
        assert [bool(link.url) for link in links] == [True, True, False]


@pytest.mark.parametrize(
    "names",
    [
        ("car/1.png", "boat/1.png", "train/1.png"),
        ("car/1.png", "steam train/1.png", "blood test/1.png", "boat/1.png"),
        ("rome/1.png", "rome/road test 2.png", "rome/train_3.png", "rome/4.png", "rome/5.png"),
        ("constraint/1.png", "latest/1.png", "valley/1.png", "devon/1.png", "trains/1.png"),
        ("steam train/1.png", "blood test/1.png", "cat/1.png"),
        ("rome/1.png", "work/train/1.png", "work/train/2.png"),
        ("photo of a cat.png", "photo of a dog.png", "photo of a train.png", "photo of test tubes.png"),
        ("train.png", "pika.png"),
        ("skins/a_test_1.png", "skins/2.png", "skins/3.png"),
    ],
)
def test_a_class_or_a_photo_may_have_the_name_of_a_split(tmp_path, names):
    assert fates("t2i", tmp_path, images(*names)) == dict.fromkeys(names, "train")
    summary = summary_of("t2i", tmp_path)
    assert (summary.notes, summary.warning) == ([], None)


@pytest.mark.parametrize(
    "expected",
    [
        {"train/1.png": "train", "validation/2.png": "validation", "test/3.png": "test_split"},
        {"train/val_1.png": "train", "validation/train_2.png": "validation"},
        {"train/cats/1.png": "train", "train/dogs/1.png": "train", "test/1.png": "test_split"},
        {"images.zip#set/train/a/1.png": "train", "images.zip#set/valid/a/2.png": "validation"},
    ],
)
def test_a_folder_overrules_the_names_and_the_depth_of_its_files(tmp_path, expected):
    files = images(*(name.rpartition("#")[2] for name in expected))
    files = {"images.zip": zipped(files)} if "#" in min(expected) else files
    hidden = {"train/.ipynb_checkpoints/1-checkpoint.png": image(9)}
    assert fates("t2i", tmp_path, files | hidden) == expected


def test_photos_outside_the_splits_are_left_out_only_if_they_are_few(tmp_path):
    files = images("set/train/1.png", "set/train/2.png", "set/test/1.png", "rome/1.png") | {"LICENSE": "CC0"}
    assert fates("t2i", tmp_path, files)["rome/1.png"] == "other_split"
    found = fates("t2i", tmp_path, images(*(f"rome/{number}.png" for number in range(5))))
    assert (found["rome/1.png"], found["set/test/1.png"]) == ("train", "test_split")


def test_a_source_with_only_a_test_split_is_read_with_a_remark(tmp_path):
    assert fates("t2i", tmp_path, images("test/a.png")) == {"test/a.png": "train"}
    assert "there is no training split, so test is trained on" in summary_of("t2i", tmp_path).warning
    assert summary_of("t2i", tmp_path, splits={"train": "test"}).warning is None


def test_without_a_validation_split_a_hash_still_holds_out(tmp_path):
    put(tmp_path, images("train/a.png", "test/b.png"))
    assert [one.split for one in read_all("t2i", tmp_path)] == ["test", None]


@pytest.mark.parametrize(
    ("splits", "message"),
    [
        ({"train": "trian"}, "no split 'trian'. Correct it; splits found: test, train$"),
        ({"held_out": "val"}, "no split 'val'"),
        ({"train": "test", "held_out": "test"}, "trained on and held out"),
        ({"held_out": ["train", "test"]}, "no split is left to train on"),
    ],
)
def test_a_wrong_split_is_one_line(tmp_path, splits, message):
    put(tmp_path, images("train/a.png", "test/b.png"))
    with pytest.raises(UserError, match=message):
        read_all("t2i", tmp_path, splits=splits)


def test_a_discovery_says_how_the_splits_are_used(tmp_path, caplog):
    put(data := tmp_path / "data", images("train/a.png", "train/a-mask.png", "val/b.png", "test/c.png"))
    recipe, home = read_recipe(PHOTOS, [f"sources.t2i.uri={data}"]), str(tmp_path / "home")

    def list_again():
        discover(recipe, home)
        return raw_outputs(recipe, home, "t2i"), inventory_of(recipe, home, "t2i")[1][0]

    with caplog.at_level(logging.INFO):
        new, summary = list_again()
    line = "train (1 file) is trained on, validation (1 file) is held out, test (1 file)"
    assert line in caplog.text
    assert (list_again()[0], summary.warning, summary.read) == (new, None, 3)
