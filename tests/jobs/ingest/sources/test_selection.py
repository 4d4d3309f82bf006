"""Choosing files by patterns and rows by conditions, and leaving out files that are not what they seem."""

import json

import pytest
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.ingest.sources.split_layouts import fates, image, parquet, read_all, table, tar, zipped
from tests.jobs.ingest.sources.test_splits import PHOTOS, TEXTS, images, summary_of

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.classes import describe_class, find_classes
from nextscale.pipelines.workspace.recipes.reading import read_recipe

NAMES = ("cats/1.png", "cats/old/2.png", "dogs/1.png", "dogs/2.jpg")


@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        ({"include": "cats"}, (0, 1)),
        ({"include": "cats/*.png"}, (0,)),
        ({"include": ["**/2.*", "dogs/"]}, (1, 2, 3)),
        ({"include": "*.png", "exclude": "old"}, (0, 2)),
        ({"exclude": ["*.jpg", "cats/**/2.png"]}, (0, 2)),
    ],
)
def test_patterns_choose_photos_with_their_captions(tmp_path, settings, kept):
    rows = [{"file_name": name, "text": f"{name} it is"} for name in NAMES[:2]]
    put(tmp_path, images(*NAMES) | {"metadata.csv": table(rows)})
    put(tmp_path, {f"{name[:-4]}.txt": f"{name} it is" for name in NAMES[2:]})
    records = read_all("t2i", tmp_path, **settings, shard_records=2)
    assert {one.source: one.caption for one in records} == {NAMES[n]: f"{NAMES[n]} it is" for n in kept}
    summary = summary_of("t2i", tmp_path, **settings)
    assert (summary.found, summary.warning) == (7, None)


def test_patterns_choose_tables_tars_members_and_pairs(tmp_path):
    rows = {name: lines([{"image": f"{name}.png", "caption": name}]) for name in "ab"}
    files = images("a.png", "b.png") | {"a.jsonl": rows["a"], "b.jsonl": rows["b"], "c.jsonl": "{}"}
    assert fates("t2i", tmp_path / "1", files, kind="jsonl", include="a*") == {"a.jsonl#000000000": "train"}
    assert summary_of("t2i", tmp_path / "1", kind="jsonl", include="a*").warning is None
    tars = {f"{name}.tar": tar(images("1.png")) for name in "ab"}
    assert list(fates("t2i", tmp_path / "2", tars, kind="webdataset", exclude="a.tar")) == ["b.tar#1.png"]
    archive = {"a.zip": zipped(images(*NAMES))}
    assert list(fates("t2i", tmp_path / "3", archive, include="a.zip/dogs/*.jpg")) == ["a.zip#dogs/2.jpg"]
    pairs = images(*(f"{side}/{name}.png" for side in ("control", "target") for name in "ab"))
    assert fates("edit", tmp_path / "4", pairs, instruction="do", exclude="a.*") == {"target/b.png": "train"}


@pytest.mark.parametrize("key", ["include", "exclude"])
def test_a_pattern_without_a_match_lists_what_exists(tmp_path, key):
    put(tmp_path, images(*NAMES))
    with pytest.raises(
        UserError, match=rf"t2i.{key}: 'cat/\*' matches no file.*4 files found, such as cats/1.png"
    ):
        read_all("t2i", tmp_path, **{key: ["dogs", "cat/*"]})


def test_brackets_are_literal_if_a_file_has_them(tmp_path):
    put(tmp_path, images("img[1].png", "img1.png", "img2.png", "[2024] trip/a.png"))
    assert set(fates("t2i", tmp_path, include="img*", exclude="img[1].png")) == {"img1.png", "img2.png"}
    assert set(fates("t2i", tmp_path, include=["[2024] trip/**", "img[2-9].png"])) == {
        "[2024] trip/a.png",
        "img2.png",
    }


@pytest.mark.integration
def test_a_condition_can_name_the_class_of_a_class_label(tmp_path):
    import datasets

    label = datasets.ClassLabel(names=["safe", "nsfw"])
    features = datasets.Features(text=datasets.Value("string"), label=label, tags=datasets.List(label))
    rows = {"text": ["a", "b"], "label": [0, 1], "tags": [[0], [0, 1]]}
    datasets.Dataset.from_dict(rows, features).to_parquet(tmp_path / "a.parquet")
    for where in (
        {"label": "safe"},
        {"label": 0},
        {"label": {"none_of": "nsfw"}},
        {"tags": {"none_of": "nsfw"}},
    ):
        assert [one.text for one in read_all("text", tmp_path, **TEXTS, where=where)] == ["a", None]


def test_a_hostile_pattern_is_quick(tmp_path):
    put(tmp_path, images("a/" * 30 + "a" * 200 + ".png"))
    with pytest.raises(UserError, match="matches no file"):
        read_all("t2i", tmp_path, include="**/" * 30 + "*a" * 50 + "b")


ROWS = [
    {"text": "a", "score": 5, "by": "ann", "ok": True, "rated": {"light": 5}, "votes": [1, 1]},
    {"text": "b", "score": 4, "by": "bob", "ok": False, "rated": {"light": 1}, "votes": [1, 0]},
    {"text": "c", "score": None, "by": None, "ok": None, "rated": None, "votes": []},
]


@pytest.mark.parametrize(
    ("name", "content", "source"),
    [
        ("a.parquet", parquet(ROWS), TEXTS),
        ("a.parquet", parquet(ROWS), {"kind": "megamath"}),
        ("a.jsonl", lines(ROWS), {"kind": "jsonl"}),
        ("a.csv", table(ROWS), TEXTS),
    ],
)
def test_conditions_mean_the_same_in_every_format(tmp_path, name, content, source):
    put(tmp_path, {name: content})
    for where, kept in [
        ({"score": {"min": 4.5}}, "a"),
        ({"score": {"min": 1, "max": 4}}, "b"),
        ({"score": "5.0"}, "a"),
        ({"ok": False}, "b"),
        ({"by": ["ann", "bob"], "ok": "true"}, "a"),
        ({"by": {"none_of": "ann"}}, "bc"),
        ({"by": {"min": 0}}, ""),
        ({"by": "__import__('os')"}, ""),
        ({"rated.light": {"min": 5}}, "a"),
        ({"votes": 1}, "a"),
    ]:
        records = read_all("text", tmp_path, **source, where=where)
        assert "".join(one.text or "" for one in records) == kept, where
        assert [one.reason for one in records if not one.text] == ["fails_condition"] * (3 - len(kept))


def two_rows(**columns):
    return [columns | {"score": score} for score in (1, 9)]


TURNS = [{"from": "human", "value": "<image>\nWhat?"}, {"from": "gpt", "value": "It."}]
CHAT = [{"role": "user", "content": "What?"}, {"role": "assistant", "content": "It."}]
AB = images("a.png", "b.png")
LISTED = table([{"file_name": f"{n}.png", "text": "do it", "score": s} for n, s in ("a1", "b9")])


@pytest.mark.parametrize(
    ("family", "kind", "files"),
    [
        ("t2i", "folder", AB | {"metadata.csv": LISTED}),
        ("t2i", "folder", AB | {"a.json": '{"score": 1}', "b.json": '{"score": 9}'}),
        ("t2i", "parquet", {"a.parquet": parquet(two_rows(image=image(0), caption="it"))}),
        ("t2i", "jsonl", AB | {"a.jsonl": lines(two_rows(image="a.png"))}),
        (
            "t2i",
            "webdataset",
            {"a.tar": tar({"a.png": b"a", "a.json": b"{}", "b.png": b"b", "b.json": b'{"score": 9}'})},
        ),
        (
            "edit",
            "pairs",
            {f"{s}/{n}": d for s in ("control", "target") for n, d in AB.items()} | {"metadata.csv": LISTED},
        ),
        (
            "edit",
            "realedit",
            AB | {"a.csv": table(two_rows(orig_img="a.png", instruction="do", edit_images="b.png"))},
        ),
        (
            "edit",
            "sharegpt4o",
            AB
            | {
                "text_and_image_to_image.json": json.dumps(
                    two_rows(input_image=["a.png"], output_image="b.png")
                )
            },
        ),
        (
            "understanding",
            "llava_onevision",
            AB | {"a.json": json.dumps(two_rows(image="a.png", conversations=TURNS))},
        ),
        ("text", "messages", {"a.parquet": parquet(two_rows(messages=CHAT))}),
        (
            "video",
            "koala",
            {"v.mp4": b"v", "a.csv": table(two_rows(videoID="v_0", url="u", timestamp=[0, 1], caption="c"))},
        ),
    ],
)
def test_every_table_takes_conditions(tmp_path, family, kind, files):
    found = fates(family, tmp_path, files, kind=kind, where={"score": {"min": 5}})
    assert list(found.values()) == ["fails_condition", "train"]
    with pytest.raises(UserError, match=r"where: no column 'scor'. Correct it; columns found: .*score"):
        read_all(family, tmp_path, kind=kind, where={"scor": 1})


def test_a_rejected_row_says_which_condition_it_fails(tmp_path):
    put(tmp_path, {"a.jsonl": lines(ROWS)})
    details = [one.detail for one in read_all("text", tmp_path, kind="jsonl", where={"score": {"min": 5}})]
    assert details == [None, "score is 4, but must be at least 5", "score is empty, but must be at least 5"]


def test_a_selection_survives_being_stored_in_a_recipe(tmp_path):
    where = "{a.b: {min: 5}, c: true, d: [1, x]}"
    given = f"sources.t2i={{uri: a, where: {where}, splits: {{held_out: []}}, exclude: '*.png'}}"
    recipe = read_recipe(PHOTOS, [given])
    (tmp_path / "stored.yaml").write_text(recipe.model_dump_json())
    assert read_recipe(str(tmp_path / "stored.yaml")).sources == recipe.sources
    assert (recipe.sources.t2i.where["a.b"].min, recipe.sources.t2i.splits.held_out) == (5, ())


@pytest.mark.parametrize(
    ("photos", "masks"),
    [
        (
            ["k/a.jpg"],
            ["k/a-masklabel.png", "k/a_mask.png", "k/a.depth.png", "k/a_mask_01.png", "k/mask_a.png"],
        ),
        (["images/1.jpg", "images/2.jpg"], ["masks/1.png", "masks/2.png", "annotations/trimaps/1.png"]),
        (["JPEGImages/x.jpg"], ["SegmentationClass/x.png"]),
        (["images/cats/x.jpg"], ["labels/cats/x_seg.png"]),
        (["carnival/mask.jpg", "carnival/red_mask.jpg", "mask/1.jpg", "hat/1.jpg", "maps/x.png"], []),
        (["masks/venice.png", "masks/noh.png", "cities/venice.png"], []),
        (
            [
                "mustang.jpg",
                "mustang-gt.jpg",
                "wine.jpg",
                "wine-label.jpg",
                "mask/img_1.jpg",
                "hat/img_1.jpg",
            ],
            [],
        ),
        ([f"{name}.jpg" for name in "abc"], [f"{name}_gt.jpg" for name in "abc"]),
        (["frames/img_1.jpg"], ["masks/img_1.jpg"]),
        (["with_mask/1.png", "without_mask/1.png"], []),
    ],
)
def test_masks_are_left_out_only_beside_their_photos(tmp_path, photos, masks):
    assert set(fates("t2i", tmp_path, images(*photos, *masks))) == set(photos)
    assert summary_of("t2i", tmp_path).warning is None


def test_a_pattern_can_ask_for_masks(tmp_path):
    assert list(fates("t2i", tmp_path, images("a.jpg", "a_mask.png"), include="*_mask.png")) == ["a_mask.png"]


@pytest.mark.parametrize(
    ("text", "is_caption"),
    [
        ("0 0.512 0.431 0.25 0.3\n2 0.1 0.1 1e-2 .5\n", False),
        ("Car 0.00 0 -1.57 599.41 156.40 629.75 189.25", False),
        ("imagesource:GoogleEarth\ngsd:0.14\n1 2 3 4 5 6 7 8 plane 0", False),
        ("684,8,273,116,0,0,0,0", False),
        ("1984", True),
        ("a dice that shows 1 2 3 4", True),
        ("2 cats, 3 dogs", True),
    ],
)
def test_a_file_of_boxes_is_no_caption(tmp_path, text, is_caption):
    files = {"a.png": image(0), "a.txt": text.encode()}
    for kind, own in (("folder", files), ("webdataset", {"a.tar": tar(files)})):
        put(tmp_path / kind, own)
        (record,) = read_all("t2i", tmp_path / kind, kind=kind)
        assert (record.caption, record.reason) == (text if is_caption else None, None)


@pytest.mark.parametrize(
    "classes",
    [
        {
            "train/cats/1.jpg": "cats",
            "val/cats/1.jpg": "cats",
            "test/1.jpg": "",
            "train/train/1.jpg": "train",
        },
        {"car/1.jpg": "car", "boat/1.jpg": "boat", "train/1.jpg": "train"},
        {"cats/train/1.jpg": "cats", "cats/test/1.jpg": "cats", "dogs_train/1.jpg": "dogs train"},
        {"train/train/1.jpg": "", "test/test/1.jpg": ""},
        {"cats_train/1.jpg": "cats", "cats_test/1.jpg": "cats"},
        {"archive.zip#maine_coon/1.jpg": "maine coon", "cats.zip#1.jpg": "cats", "archive (2).zip#1.jpg": ""},
        {"00000.tar#cats/1.jpg": "cats", "laion.tar.gz#1.jpg": "", "00012/1.jpg": "", "7/1.jpg": "7"},
        {
            "cats/images/1.jpg": "cats",
            "cats/raw_photos/part-3/1.jpg": "cats",
            "images/1.jpg": "",
            "1.jpg": "",
        },
        {"data/a.parquet#000000001/0001": "", "c#/1.jpg": "c#", "scenes:0/64#000000001": ""},
    ],
)
def test_a_class_is_the_innermost_folder_that_describes_the_photo(classes):
    assert {name: describe_class(path) for name, path in find_classes(classes).items()} == classes


def test_classes_of_the_same_name_stay_apart():
    assert list(find_classes(["cats/black/1.jpg", "dogs/black/1.jpg"]).values()) == [
        "cats/black",
        "dogs/black",
    ]
