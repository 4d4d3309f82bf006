"""A folder that an older reader has listed keeps its listing and its outputs until the user rebuilds them."""

import json
import os
import time
from dataclasses import replace
from functools import partial

import pytest
from ingest.sources.listed_files import lines, put, strip_to_old_home
from small_project import small_recipe
from tests.jobs.ingest.sources.test_as_saved import workbook
from tests.pipelines.inbox import add_images, encode_image
from tests.unfitted import begin

import nextscale
from nextscale.assets.curate import edit
from nextscale.assets.home.history.repeats import refuse_repeat
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.jobs.discovery import discover as discovery
from nextscale.jobs.discovery.changes import changes_of
from nextscale.jobs.discovery.discover import discover, raw_outputs
from nextscale.jobs.ingest.sources.pages.image_paths import ImageFinder
from nextscale.jobs.ingest.sources.published import llava_json
from nextscale.jobs.ingest.sources.readers import pairs
from nextscale.jobs.ingest.sources.selection import listed as selection
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey import scan
from nextscale.jobs.ingest.sources.tabular import list_columns
from nextscale.pipelines.workspace.home import Workspace

TURNS = [{"from": "human", "value": "<image>\nWhat is it?"}, {"from": "gpt", "value": "A kite."}]
PAIR = {"control/a.png": "A", "target/a.png": "B"}
SPANS = "file_name,start,end,text\na.mp4,0,2,a kite\na.mp4,2,4,a boat\n"
KINDS = {"t2i": "folder", "video": "folder", "edit": "pairs", "understanding": "llava_onevision"}

MISREAD = {
    "image lists": ("t2i", {"a.png": "A", "images.txt": "a.png\n", "prompts.txt": "a kite\n"}),
    "video lists": ("video", {"a.mp4": "A", "videos.txt": "a.mp4\n", "prompts.txt": "a kite\n"}),
    "spans": ("video", {"a.mp4": "A", "metadata.csv": SPANS}),
    "yt-dlp": ("video", {"a.mp4": "A", "a.info.json": '{"title": "A kite"}'}),
    "several inputs": ("edit", PAIR | {"control/b_0.png": "C", "control/b_1.png": "D", "target/b.png": "E"}),
    "sidecars": ("edit", PAIR | {"target/a.json": '{"instruction": "paint it"}'}),
    "table": ("edit", PAIR | {"metadata.csv": "file_name,instruction\ntarget/a.png,paint it\n"}),
    "images": (
        "understanding",
        {"a.png": "A", "a.json": json.dumps([{"images": ["a.png"], "conversations": TURNS}])},
    ),
}
ORDINARY = {
    "captions": ("t2i", {"image.png": "A", "image.txt": "a kite", "image.json": "{}", "prompt.txt": "notes"}),
    "Flickr8k": (
        "t2i",
        {"a.png": "A", "images.txt": "a.png\n", "captions.txt": "image,caption\na.png,a kite\n"},
    ),
    "videos": ("video", {"a.mp4": "A", "a.txt": "a kite", "a.json": "{}", "a.srt": "1"}),
    "pairs": ("edit", PAIR | {"target/a.txt": "paint it"}),
    "image": (
        "understanding",
        {"a.png": "A", "a.json": json.dumps([{"image": "a.png", "conversations": TURNS}])},
    ),
}
LAYOUTS = MISREAD | ORDINARY

FINGERPRINTS = {
    "image lists": "6172753f",
    "video lists": "d694517f",
    "spans": "6c750f01",
    "yt-dlp": "d694517f",
    "several inputs": "b1818dea",
    "sidecars": "8133bf4b",
    "table": "8133bf4b",
    "images": "82447113",
    "captions": "8bf0e711",
    "Flickr8k": "c869f17f",
    "videos": "2061beb8",
    "pairs": "49fddc4c",
    "image": "d81537eb",
}
"""The start of the fingerprint that the uncorrected readers gave each layout's listing."""


UNREAD = {
    "image lists": ("images.txt", "prompts.txt"),
    "video lists": ("videos.txt", "prompts.txt"),
    "yt-dlp": ("a.info.json",),
    "sidecars": ("a.json",),
    "table": ("metadata.csv",),
}
"""The files that release 0.3.0 did not read. `FINGERPRINTS` shows that `old_home` imitates that release."""

EVIDENCE = {"0.1.1": ("stamps", "inventory"), "0.3.0": ("stamps",), "0.4.0": ()}
"""The folders of the raw data that each release did not write yet."""


def write_layout(folder, name):
    family, files = ALBUM if name == "album" else LAYOUTS[name]
    put(folder, files)
    for path in files:
        os.utime(folder / path, (1_700_000_000, 1_700_000_000))
    source = {"kind": KINDS[family], "uri": str(folder)}
    return family, small_recipe(f"sources.{family}={json.dumps(source)}")


def as_older_reader(patch, unread=()):
    """List without the files whose names end in `unread`, without spans, and without counting videos."""
    list_selected = scan.list_selected

    def list_as_then(setting, files):
        listing = list_selected(setting, [file for file in files if not file.uri.endswith(unread)])
        if setting.family == "video":
            listing[:] = [replace(shard, records=0) for shard in listing]
        return listing

    patch.setattr(scan, "list_selected", list_as_then)
    patch.setattr(list_columns, "span_columns", lambda _rows: None)


def list_each_stem_as_an_edit(_source, files):
    return [Shard("000000", tuple(sorted(files, key=lambda file: os.path.basename(file.uri))), 4)]


@pytest.fixture
def old_home(tmp_path, monkeypatch):
    def make(name, release="0.3.0", unread=None):
        (family, recipe), home = write_layout(tmp_path / "in", name), str(tmp_path / "home")
        with monkeypatch.context() as patch:
            as_older_reader(patch, unread or UNREAD.get(name, ()))
            if name == "several inputs":
                patch.setattr(pairs, "list_shards", list_each_stem_as_an_edit)
            if name == "images":  # Release 0.3.0 ignored this key.
                patch.setattr(llava_json, "with_pictures", lambda entry, *_: entry)
            discover(recipe, home, [family])
        strip_to_old_home(tmp_path / "home", EVIDENCE[release])

        def listed(**options):
            discover(recipe, home, [family], **options)
            (folder,) = raw_outputs(recipe, home, family).values()
            return folder.rpartition("/")[2][:8]

        return listed, partial(changes_of, recipe, home, family)

    return make


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0"])
@pytest.mark.parametrize("name", LAYOUTS)
def test_an_unchanged_folder_keeps_its_listing_while_its_outputs_are_in_use(old_home, name, release):
    listed, changes = old_home(name, release)
    assert not changes().listings
    assert listed() == listed() == FINGERPRINTS[name]
    corrected = listed(is_in_use=lambda _family: False)
    assert (corrected != FINGERPRINTS[name]) == (name in MISREAD)
    assert listed() == corrected


SPLIT_LAYOUTS = {
    "folders": ("t2i", "folder", {"train/a.png": "0", "test/b.png": "1"}),
    "compound names": ("t2i", "folder", {"train/a.png": "0", "testdev/b.png": "1"}),
    "lists": ("t2i", "folder", {"a.png": "0", "b.png": "1", "train.txt": "a.png", "test.txt": "b.png"}),
    "videos": ("video", "folder", {"train/a.mp4": "0", "test/b.mp4": "1"}),
    "a column": (
        "text",
        "jsonl",
        {"a.jsonl": lines({"text": one, "split": one} for one in ("train", "test"))},
    ),
}


@pytest.mark.parametrize("name", SPLIT_LAYOUTS)
def test_a_listing_that_missed_the_splits_does_not_stay(tmp_path, monkeypatch, caplog, name):
    family, kind, files = SPLIT_LAYOUTS[name]
    put(tmp_path / "in", files)
    recipe = small_recipe(f"sources.{family}={{kind: {kind}, uri: {tmp_path}/in}}")

    def list_in(home):
        discover(recipe, home := str(tmp_path / home), [family])
        return [folder.removeprefix(home) for folder in raw_outputs(recipe, home, family).values()]

    with monkeypatch.context() as patch:
        patch.setattr(selection, "_find_splits", lambda *_: None)
        stored = list_in("old")
    strip_to_old_home(tmp_path / "old")
    assert list_in("old") == list_in("old") == list_in("new") != stored
    assert caplog.text.count("may have trained on its test data") == 1


@pytest.mark.parametrize("stays", [True, False])
def test_a_workbooks_listing_stays_only_while_its_rows_keep_their_offsets(tmp_path, monkeypatch, stays):
    put(tmp_path / "in", {"rows.xlsx": workbook([["text", "n"], ["a kite", 1]])})
    recipe = small_recipe(f"sources.text={{kind: table, uri: {tmp_path}/in, columns: {{text: text}}}}")
    with monkeypatch.context() as patch:
        patch.setattr(selection, "is_workbook", lambda _uri: stays)
        discover(recipe, home := str(tmp_path / "home"), ["text"])
    stored = raw_outputs(recipe, home, "text")
    strip_to_old_home(tmp_path / "home")
    discover(recipe, home, ["text"])
    assert (raw_outputs(recipe, home, "text") == stored) == stays


def test_a_vault_keeps_the_listing_that_lacks_the_images_of_short_links(tmp_path, monkeypatch):
    put(tmp_path / "in", {"page.md": "Look.\n\n![[kites/a.png]]\n", "files/kites/a.png": "A"})
    recipe, home = small_recipe(f"sources.web={{kind: pages, uri: {tmp_path}/in}}"), str(tmp_path / "home")

    def listed(**options):
        discover(recipe, home, ["web"], **options)
        return raw_outputs(recipe, home, "web")

    with monkeypatch.context() as patch:
        patch.setattr(ImageFinder, "_find_by_end", lambda _self, _end: None)
        stored = listed()
    strip_to_old_home(tmp_path / "home")
    assert listed() == listed() == stored
    assert listed(is_in_use=lambda _family: False) == listed() != stored


def test_a_changed_folder_gets_the_corrected_listing(tmp_path, old_home):
    listed, changes = old_home("sidecars")
    put(tmp_path / "in", {"target/a.png": "longer"})
    assert (changes().changed, changes().added) == ({"target/a.png"}, {"target/a.json"})
    assert listed() == listed(is_in_use=lambda _family: False) != FINGERPRINTS["sidecars"]


def rewrite(path, text, seconds=1_700_000_000):
    path.write_text(text)
    os.utime(path, (seconds, seconds))


TABLE = "file_name,text\na.png,a kite\n"
ALBUM = ("t2i", {"a.png": "A", "a.json": "{}", "b.png": "B", "b.txt": "b", "metadata.csv": TABLE})
CHANGES = {
    "nothing": lambda folder: None,
    "an unused file": lambda folder: rewrite(folder / "README.md", "notes"),
    "an added image": lambda folder: rewrite(folder / "c.png", "C"),
    "an added caption": lambda folder: rewrite(folder / "a.txt", "a boat"),
    "a removed caption": lambda folder: (folder / "b.txt").unlink(),
    "an image": lambda folder: rewrite(folder / "b.png", "C", 1_600_000_000),
    "an image in the table": lambda folder: rewrite(folder / "a.png", "C", 1_600_000_000),
    "the table": lambda folder: rewrite(
        folder / "metadata.csv", TABLE.replace("kite", "boat"), time.time() + 5
    ),
}


@pytest.mark.parametrize("release", EVIDENCE)
@pytest.mark.parametrize("change", CHANGES)
def test_only_a_change_of_a_used_file_ends_an_older_listing(tmp_path, old_home, release, change):
    listed, _ = old_home("album", release, unread=("a.json",))
    CHANGES[change](tmp_path / "in")
    found = listed()
    assert found == listed()
    is_kept = found != listed(is_in_use=lambda _family: False)
    assert is_kept == (change in ("nothing", "an unused file"))


def test_a_replaced_table_is_noticed_after_a_failed_discovery(tmp_path, old_home, monkeypatch):
    listed, _ = old_home("album", "0.4.0", unread=("a.json",))
    kept = listed()
    rewrite(tmp_path / "other.csv", TABLE.replace("kite", "boat"))
    (tmp_path / "other.csv").replace(tmp_path / "in/metadata.csv")  # It has the same size and time.
    with monkeypatch.context() as patch:
        patch.setattr(discovery, "publish_shards", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            listed()
    assert listed() != kept


def test_an_unchanged_folder_that_the_current_reader_refuses_keeps_its_listing(
    tmp_path, old_home, monkeypatch
):
    def refuse(*_):
        raise UserError("two columns may have the captions", "metadata.csv")

    listed, _ = old_home("pairs")
    monkeypatch.setattr(scan, "list_selected", refuse)
    assert listed() == FINGERPRINTS["pairs"]
    with pytest.raises(UserError, match="two columns"):
        listed(is_in_use=lambda _family: False)
    put(tmp_path / "in", {"target/a.txt": "paint it red"})
    with pytest.raises(UserError, match="two columns"):
        listed()


@pytest.mark.integration
@pytest.mark.parametrize("changed", [None, "a.png", "metadata.csv"])
def test_a_bucket_keeps_its_listing_until_an_object_changes(tmp_path, s3_root, monkeypatch, changed):
    files = ALBUM[1]
    for name, text in files.items():
        storage.publish_bytes(f"{s3_root}/in/{name}", text.encode())
    recipe, home = small_recipe(f"sources.t2i={{kind: folder, uri: {s3_root}/in}}"), str(tmp_path / "home")
    with monkeypatch.context() as patch:
        as_older_reader(patch, ("a.json",))
        discover(recipe, home, ["t2i"])
    stored = raw_outputs(recipe, home, "t2i")
    monkeypatch.setattr(discovery, "READERS_VERSION", discovery.READERS_VERSION + 1)
    if changed:
        (current,) = tmp_path.glob("home/raw/t2i/current/*.json")
        os.utime(current, (time.time() - 60,) * 2)  # A bucket's times have whole seconds.
        text = files[changed].replace("kite", "boat").replace("A", "C")
        storage.publish_bytes(f"{s3_root}/in/{changed}", text.encode())
    discover(recipe, home, ["t2i"])
    assert (raw_outputs(recipe, home, "t2i") == stored) == (changed is None)


def test_a_current_listing_is_not_compared_and_a_newer_one_is_refused(old_home, monkeypatch):
    listed, _ = old_home("captions")
    listed()
    monkeypatch.setattr(discovery._OlderListing, "__init__", lambda *_: 1 / 0)
    assert listed() == FINGERPRINTS["captions"]
    monkeypatch.setattr(discovery, "READERS_VERSION", discovery.READERS_VERSION - 1)
    with pytest.raises(NewerFormatError, match=r"\.readers"):
        listed()


def test_a_folder_that_the_current_readers_have_listed_notices_a_new_sidecar(tmp_path, old_home):
    listed, changes = old_home("videos")
    (tmp_path / "in/a.json").unlink()
    before = listed()
    put(tmp_path / "in", {"a.info.json": '{"title": "A kite"}'})
    assert changes().added == {"a.info.json"}
    assert listed() != before


@pytest.mark.parametrize("is_job_older", [True, False])
def test_misread_outputs_stay_until_they_are_rebuilt(ray_session, tmp_path, monkeypatch, is_job_older):
    add_images(tmp_path / "inbox", 0)
    images = {"control/a.png": encode_image(1), "target/a.png": encode_image(2)}
    images |= {"control/b.png": encode_image(3), "target/b.png": encode_image(4)}
    put(tmp_path / "in", images | {"target/a.json": '{"instruction": "paint it"}', "target/b.txt": "redo it"})
    source = json.dumps({"kind": "pairs", "uri": str(tmp_path / "in")})
    settings = [f"sources.t2i.uri={tmp_path / 'inbox'}", f"sources.edit={source}", "curation.edit={}"]
    project = begin(str(tmp_path / "home"), "finetune", [*settings, "replay=null", "metrics=null"]).project()

    def build(select="edit/size_matched", **options):
        outputs = nextscale.Project(home=project.home).build(select, **options).outputs
        return {one.asset: one.counts.kept for one in outputs if not one.reused}

    with monkeypatch.context() as patch:
        as_older_reader(patch, ("a.json",))
        if is_job_older:
            patch.setattr(edit, "add_correction", lambda fields, *_: fields)
        assert build() == {"edit/scored": 2, "edit/size_matched": 1}
    strip_to_old_home(tmp_path / "home")
    assert build() == {}
    workspace = Workspace(project.home, project.recipe)
    (scored,) = (one for one in workspace.statuses() if one.asset == "edit/scored")
    assert scored.state == ("outdated" if is_job_older else "fresh")
    assert not is_job_older or "instructions in sidecars" in scored.why

    assert build("edit/scored", rebuild="edit/scored") == {"edit/scored": 2}
    (place,) = (one for one in workspace.places() if one.asset.key == "edit/size_matched")
    with monkeypatch.context() as patch:
        patch.setattr(JobAsset, "is_costly", lambda *_: True)
        with pytest.raises(UserError, match="newer code rebuilt edit/scored"):
            refuse_repeat(project, place)
    assert build() == {"edit/size_matched": 2}


@pytest.mark.parametrize("cause", ["a changed file", "a rebuild", "a score of metadata"])
def test_a_raised_version_keeps_the_outputs_of_an_unchanged_folder(ray_session, tmp_path, monkeypatch, cause):
    put(
        tmp_path / "in",
        {"a.png": encode_image(1), "a.json": '{"caption": "a kite"}', "b.png": encode_image(2)},
    )
    home, settings = (
        str(tmp_path / "home"),
        [f"sources.t2i.uri={tmp_path / 'in'}", "replay=null", "metrics=null"],
    )
    begin(home, "finetune", settings)

    def build(**options):
        project = nextscale.Project(home=home)
        is_built = any(not one.reused for one in project.build("t2i/scored", **options).outputs)
        return is_built, "a kite" in project.catalogue("t2i/scored")["caption"].to_pylist()

    with monkeypatch.context() as patch:
        as_older_reader(patch, ("a.json",))
        assert build() == (True, False)
    monkeypatch.setattr(discovery, "READERS_VERSION", discovery.READERS_VERSION + 1)
    assert build() == (False, False)
    if cause == "a changed file":
        put(tmp_path / "in", {"b.png": encode_image(3)})
    elif cause == "a score of metadata":
        begin(home, "finetune", [*settings, 'curation.t2i.scores={l: {target: "builtin:licence"}}'])
    assert build(rebuild="t2i/scored" if cause == "a rebuild" else None) == (True, True)
