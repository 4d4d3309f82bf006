"""Copies of test records stay out across drops, and an upgrade repeats only the outputs that had a fault."""

from dataclasses import replace

import pyarrow.parquet as pq
import pytest
from PIL import ImageOps
from tests.copied_images import encode_jpeg, make_image

from nextscale import Project, UserError
from nextscale.assets.pack import packing
from nextscale.assets.tokenize import tokens
from nextscale.jobs.pack import find_copies

pytestmark = pytest.mark.integration

PACKS, TRAINING = "packs/finetune", "training/finetune"
SETTINGS = {"replay": None, "evaluation.stages": [], "stages.finetune.packing.held_out": 0} | {
    f"stages.finetune.{key}": 1 for key in ("steps", "workers", "packs_per_step", "warmup_steps")
}
CROP = make_image(0).crop((30, 4, 184, 120))


def open_project(root, images, caption="a painted wall", **settings):
    for name, image in images.items():
        (path := root / f"photos/{name}.jpg").parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(encode_jpeg(image))
        path.with_suffix(".txt").write_text(caption)
    source = {"kind": "folder", "uri": str(root / "photos"), "shard_records": 3, "drop_shards": 1}
    return Project("finetune", root / "home", SETTINGS | {"sources.t2i": source} | settings)


def list_packed(project):
    names = {row["sample_id"]: row["source"] for row in project.catalogue("t2i/captioned").to_pylist()}
    rows = pq.read_table(f"{project.folders(PACKS)[0]}/data/catalogue-00000.parquet").to_pylist()
    return {names[row["sample_id"]].removesuffix(".jpg") for row in rows if row["status"] == "kept"}


def list_states(project, key):
    return {one.state for one in project.status() if one.asset == key}


def undo_last_fix(patch, module):
    """Give a module's assets the version before their latest fix."""

    def assets(*arguments, declare=module.assets):
        return [
            replace(one, version=str(int(one.version) - 1), corrections={}) for one in declare(*arguments)
        ]

    patch.setattr(module, "assets", assets)


def test_a_crop_of_a_test_photo_is_not_packed_whichever_drop_came_first(tmp_path):
    early = {"train/crop": CROP, "train/other": make_image(1), "test/unrelated": make_image(2)}
    (project := open_project(tmp_path, early)).run(PACKS)
    assert list_packed(project) == {"train/crop", "train/other"}
    open_project(tmp_path, {f"test/z{n}": make_image(n) for n in (0, 3, 4)}).run(PACKS)
    assert list_packed(project) == {"train/other"}
    late = {"train/z3": ImageOps.expand(make_image(3), 9, "red"), "train/z5": make_image(5)}
    late |= {"train/z2": ImageOps.mirror(make_image(2).crop((0, 0, 160, 130)))}
    open_project(tmp_path, late, **{"curation.t2i.filters.max_frame": 1}).run(PACKS)
    assert list_packed(project) == {"train/other", "train/z5"}
    assert len(project.folders("t2i/scored")) == 3
    assert len(list(project.webdataset())) == 2


@pytest.mark.parametrize("has_crop", [True, False])
def test_older_packs_are_stale_only_if_they_hold_a_crop_of_a_test_photo(tmp_path, monkeypatch, has_crop):
    images = {f"test/{n}": make_image(n) for n in (0, 1, 2)} | {"train/other": make_image(3)}
    project = open_project(tmp_path, images | {"train/crop": CROP if has_crop else make_image(4)})
    with monkeypatch.context() as patch:
        undo_last_fix(patch, packing)
        patch.setattr(find_copies, "iter_copies", lambda *_: ())
        project.run(TRAINING)
        assert "train/crop" in list_packed(project)
    assert list_states(project, PACKS) == {"stale" if has_crop else "fresh"}
    if has_crop:
        with pytest.raises(UserError, match=f"would be trained again .* --rebuild {TRAINING}"):
            project.run(TRAINING)
        assert list_packed(project) == {"train/other"}


@pytest.mark.parametrize(("caption", "state"), [("Der Hund steht links", "stale"), ("a dog, left", "fresh")])
def test_older_tokens_are_stale_only_if_a_caption_names_a_side_abroad(tmp_path, monkeypatch, caption, state):
    project = open_project(tmp_path, {"a": make_image(0)}, caption, **{"tokens.views": {"count": 2}})
    with monkeypatch.context() as patch:
        undo_last_fix(patch, tokens)
        project.run("tokens/t2i")
    assert list_states(project, "tokens/t2i") == {state}


@pytest.mark.parametrize(("caption", "state"), [("by jane@gmail.com", "stale"), ("by Jane Doe", "fresh")])
def test_documents_from_before_redaction_are_stale_only_if_they_have_an_address(tmp_path, caption, state):
    open_project(tmp_path, {"a": make_image(0)}, caption, **{"curation.redact": None}).run("t2i/captioned")
    project = open_project(tmp_path, {}, **{"curation.redact": {"phone": None, "rewrite": False}})
    assert list_states(project, "t2i/captioned") == {state}
    project.run("t2i/captioned")
    assert project.catalogue("t2i/captioned")["text"].to_pylist() == [
        caption.replace("jane@gmail.com", "[email]")
    ]
