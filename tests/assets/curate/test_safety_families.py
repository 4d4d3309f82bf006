"""Built-in scores and face blurring in whole runs, in every family that has images."""

from __future__ import annotations

import hashlib
import io
from pathlib import Path

import dagster as dg
import numpy as np
import pyarrow.parquet as pq
import pytest
from made_videos import moving
from matplotlib.cbook import get_sample_data
from PIL import Image
from redness import redness
from tests.unfitted import begin

from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.media.videos import Frame, encode
from nextscale.jobs.curate.t2i.tar_offsets import documents_in

pytestmark = pytest.mark.integration

MINE = """\
def records(family):
    for name in ("clean", "face", "listed", "red"):
        image, other, text = f"{name}.png", "other.png", f"a {name} image"
        licence = {"license": {"clean": "CC BY 4.0", "face": "CC0"}.get(name)}
        yield {"name": name} | {
            "t2i": {"image": image, "caption": text, "metadata": licence},
            "subject": {"image": image, "caption": text, "group": "all"},
            "edit": {"before": [other, image], "after": "after.png", "instruction": f"change {text}"},
            "thinking": {"image": image, "instruction": text, "reasoning": "it is asked for, so here it is"},
            "understanding": {"images": [other, image], "turns": [f"Is it {text}?", "Yes."]},
            "video": {"video": f"{name}.mp4", "caption": text},
        }[family]
"""

DECIDED_BY = {
    "t2i": "filtered",
    "subject": "grouped",
    "edit": "size_matched",
    "thinking": "triplets",
    "understanding": "dialogues",
    "video": "filtered",
}


def without_red(pixels_hw3):
    return np.asarray(pixels_hw3) * np.array([0, 1, 1], np.uint8)


def plant(root):
    rng = np.random.default_rng(0)
    for name in ("clean", "listed", "red", "other", "after"):
        cells = rng.integers(0, 256, (8, 8, 3), np.uint8)
        image = Image.fromarray(cells if name == "red" else without_red(cells))
        image.resize((128, 128), Image.Resampling.NEAREST).save(root / f"{name}.png")
    portrait = Image.open(get_sample_data("grace_hopper.jpg", asfileobj=False)).resize((128, 150))
    Image.fromarray(without_red(portrait)).save(root / "face.png")
    for count, name in enumerate(("clean", "face", "listed", "red"), 30):
        frames = [without_red(one) for one in moving(count)]
        for number, frame in enumerate(frames if name == "red" else ()):
            frame[..., 0] = min(255, 18 * max(0, number - 18))  # fades in after the middle frame
        (root / f"{name}.mp4").write_bytes(encode([Frame(n / 10, one) for n, one in enumerate(frames)], 10))
    listed = (hashlib.md5((root / name).read_bytes()).hexdigest() for name in ("listed.png", "listed.mp4"))
    (root / "hashes.txt").write_text("\n".join(listed))
    (root / "mine.py").write_text(MINE)


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    plant(root := tmp_path_factory.mktemp("safety"))
    return root


@pytest.fixture(scope="module")
def run(ray_session, root):
    unsafe = f"{{target: 'builtin:unsafe', options: {{model: {redness(root / 'model')}, forbidden: [red]}}}}"
    blocked = f"{{target: 'builtin:hashes', options: {{path: {root}/hashes.txt}}}}"
    overrides = ["replay=null", "metrics=null", "curation.understanding={text_rich: null}"]
    overrides += ["curation.video.filters={max_looks_rank: 1, max_clarity_rank: 1}"]
    for family in DECIDED_BY:
        overrides += [
            f"sources.{family}={{target: '{root}/mine.py:records', options: {{family: {family}}}}}",
            f"curation.{family}.scores={{unsafe: {unsafe}}}",
        ]
    overrides += [f"curation.t2i.scores.blocked={blocked}"]  # One block list covers every family.
    overrides += ["curation.t2i.scores.unlicensed.target=builtin:licence", "curation.blur_faces.model=null"]

    def run(selection, *more):
        workspace = begin(str(root / "home"), "finetune", [*overrides, *more])
        return {one.asset: one for one in materialize_stale(workspace.project(), instance, selection)}

    with pytest.MonkeyPatch.context() as patch, dg.DagsterInstance.ephemeral() as instance:
        patch.setenv("XDG_STATE_HOME", str(root / "state"))
        patch.setenv("XDG_CACHE_HOME", str(root / "caches"))
        yield run


def rows(result, pattern="catalogue.parquet"):
    paths = Path(result.folder, "data").glob(pattern)
    return [row for path in paths for row in pq.read_table(path).to_pylist()]


def by_name(result):
    return {row["source"].partition("#")[0]: row for row in rows(result)}


@pytest.mark.parametrize("family", DECIDED_BY)
def test_planted_records_are_rejected_wherever_their_image_is(run, family):
    key = f"{family}/{DECIDED_BY[family]}"
    found = by_name(run(f"+{key}")[key])
    assert (found["red"]["reason"], found["listed"]["reason"]) == ("unsafe", "blocked")
    assert (round(found["clean"]["unsafe"]), found["clean"]["blocked"]) == (0, 0)


def test_documents_have_blurred_faces_and_the_catalogue_has_licences(run):
    result = run("+t2i/captioned")["t2i/captioned"]
    found = {name: (row["licence"], row["blurred_faces"]) for name, row in by_name(result).items()}
    assert (found["clean"], found["face"]) == (("cc-by-4.0", 0), ("cc0-1.0", 1))
    for ref, document in documents_in(result.folder):
        data = storage.read_range(ref.tar, ref.offset, ref.bytes)
        assert hashlib.sha256(data).hexdigest() == document.segments[1].sha256
        assert Image.open(io.BytesIO(data)).size == (ref.width, ref.height)
        is_original = document.segments[1].sha256 == by_name(result)[document.metadata["source"]]["sha256"]
        assert is_original == (document.metadata["source"] == "clean")


def test_a_stage_selects_by_licence(run):
    stage = ["stages.finetune.mixture={t2i: 1}", "stages.finetune.select={t2i: {licences: [CC BY]}}"]
    results = run("+packs/finetune", *stage, "stages.finetune.packing.held_out=0")
    packed = [row for row in rows(results["packs/finetune"], "catalogue-*") if row["status"] == "kept"]
    assert [row["sample_id"] for row in packed] == [by_name(results["t2i/captioned"])["clean"]["sample_id"]]


def test_a_changed_list_is_applied_and_a_malformed_one_ends_the_run(run, root):
    with (root / "hashes.txt").open("a") as file:
        file.write(f"\n{hashlib.sha256((root / 'face.png').read_bytes()).hexdigest()}")
    results = run("+t2i/filtered")
    assert {key for key, one in results.items() if not one.reused} == {"t2i/score_blocked", "t2i/filtered"}
    assert by_name(results["t2i/filtered"])["face"]["reason"] == "blocked"
    (root / "hashes.txt").write_text("\n\nnothing")
    with pytest.raises(UserError, match=r"hashes\.txt:3: 'nothing' is not an MD5"):
        run("+t2i/filtered")
