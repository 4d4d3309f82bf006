"""A home of each release opens whole, and keeps its results through new code and new settings."""

import json
import os
import re
import runpy
import shutil
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import dagster as dg
import pyarrow.parquet as pq
import pytest
import torch
from fastapi.testclient import TestClient
from PIL import Image
from safetensors.torch import load_file
from tests.jobs.web_pages import make_image, make_text
from tests.pipelines.pages.test_pages import addresses, visit
from tests.published import DINOV2, require_model
from tests.releases.old_homes import (
    CORRECTED_TEXT,
    CORRECTIONS,
    FITTED,
    FORGOTTEN_PHOTO,
    HUB_NAME,
    LORA_TRIAL,
    NEXTFLOW_COMMAND,
    PASSES,
    PHOTOS,
    PROMPT,
    RELEASES,
    SHARED,
    TRIAL,
    TUNED,
    UNIFIED_COMMAND,
    WEB,
    OldProject,
    unpack_release,
)
from tests.unfitted import begin, draft

import nextscale
from nextscale.assets.curate import t2i, understanding
from nextscale.assets.execution.build import build_assets
from nextscale.assets.home.history import origins, repeats
from nextscale.assets.pack import packing
from nextscale.assets.train import training
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.formats.token_readers import DocumentReader, PackReader
from nextscale.jobs.curate.t2i import score as score_job
from nextscale.jobs.pack import run as pack_job
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue
from nextscale.pipelines.pages.training.queue_entry import prepare_command
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.resolve import find_model

LAST = ["training/pretrain", "evaluation/pretrain/fixed_prompts"]
NOBODY = 65534

KEPT_IMAGES = dict.fromkeys(RELEASES[:3], 23) | dict.fromkeys(RELEASES[3:], 15)
"""Of the 24 images in each home, one is too small, and from 0.3.0 on the eight squares are `solid`."""

WITH_ALL_HOMES = RELEASES[:7]
"""The releases whose archives have a home for every format. A later archive has only the new formats."""

UNRECORDED = ("0.1.0", "0.1.1")
"""The releases that kept no record of their outputs' origins."""


@pytest.fixture
def open_project(tmp_path, tmp_path_factory, monkeypatch, capfd, ray_session):
    return lambda release, folder=tmp_path: OldProject(release, folder, tmp_path_factory, monkeypatch, capfd)


def mark_middle_releases(releases):
    """Mark the releases between the first and the last as `chaos`, unless they recorded no origins."""
    always = (releases[0], releases[-1], *UNRECORDED)
    return [one if one in always else pytest.param(one, marks=pytest.mark.chaos) for one in releases]


@pytest.fixture(params=mark_middle_releases(RELEASES))
def old(request, open_project):
    return open_project(request.param)


def pixels(path):
    return Image.open(path).tobytes()


def looks_like(path, recorded):
    """Compare two images up to one level of 255, by which another CPU or torch rounds a few pixels."""
    return max(abs(new - old) for new, old in zip(pixels(path), pixels(recorded), strict=True)) <= 1


def draws_as_then(old, *options):
    old("generate", PROMPT, "-o", "now.png", *options)
    return pixels("now.png") == pixels("generated.png")


def raise_version(monkeypatch, module, **fields):
    before = module.assets

    def assets(*arguments):
        return [replace(one, version=str(int(one.version) + 1), **fields) for one in before(*arguments)]

    monkeypatch.setattr(module, "assets", assets)


@pytest.mark.parametrize("old", RELEASES, indirect=True)
@pytest.mark.core
def test_a_finished_home_opens_and_no_stored_file_changes(old):
    stored = {path: one for path, one in old.files().items() if old.home / "recipes" not in path.parents}
    outputs, kept = old.status(), KEPT_IMAGES[old.release]
    outdated = {key for key, one in outputs.items() if one["state"] == "outdated"}
    corrected = {"t2i/scored", "t2i/filtered", "t2i/topics", "edit/mixed", "text/filtered"}
    by_release = {"0.1.0": set(outputs)} | {f"0.{minor}.0": {"t2i/scored"} for minor in range(5, 9)}
    unsigned = {key for key in outputs if key.startswith(("tokens/", "packs/", "t2i/deduplicated"))}
    expected = by_release.get(old.release, corrected) | unsigned | {"text/scored", "training/alignment"}
    assert outdated == ({"t2i/scored", "t2i/deduplicated"} if old.release == "0.9.0" else expected)
    assert {one["state"] for one in outputs.values()} <= {"outdated", "fresh"}
    (model,) = old.models("pretrain")
    assert (model["recipe"], model["step"], model["folder"]) == ("small", 12, outputs[LAST[0]]["folder"])
    assert model["model"] in old("models")

    (document, *_) = old.json("trace", "04.png")["documents"]
    assert [one["asset"] for one in document["checkpoints"]] == ["training/alignment", "training/pretrain"]
    assert "rejected small" in old("trace", "23.png")
    assert old.json("trace", model["model"])["checkpoint"]["before"] == ["training/alignment"]
    forgotten = old.json("forget", "04.png", "--dry-run")["documents"]
    assert any(model["folder"] in one["checkpoints"] for one in forgotten)

    assert draws_as_then(old)
    assert not draws_as_then(old, "--step", 8, "--seed", 1)
    old("export", "-o", "again")
    assert "[pretrain](data_cards/2-pretrain.md)" in Path("again/README.md").read_text()
    card = Path("again/data_cards/1-alignment.md").read_text()
    assert f"| t2i | `t2i` | `unknown` | {kept} |" in card
    assert re.search(r"\| `small` \| pixels of the shorter side \| ≥ \d+ \| 1 \|", card)
    for exported in ("again", *Path().glob("exported")):
        old("generate", PROMPT, "--model", exported, "-o", "half.png")
        assert Image.open("half.png").size == (32, 32)

    tokens, packs = (
        DocumentReader([outputs["tokens/t2i"]["folder"]]),
        PackReader([outputs["packs/alignment"]["folder"]]),
    )
    packed = {one.sample_id for number in range(len(packs)) for one in packs[number]}
    assert packed == {tokens[number].sample_id for number in range(kept)}

    assert old.run() == []
    stamps = {*old.home.glob("raw/*/stamps/*")}  # They have the new inodes of the project's files.
    stamps |= {old.home / "home.json", *old.home.glob("raw/*/current/*.readers")}  # These state versions.
    assert {path: one for path, one in stored.items() if path not in stamps}.items() <= old.files().items()
    assert old.status() == outputs
    assert old.json("trace", "./images/04.png")["documents"][0]["sample_id"] == document["sample_id"]


@pytest.mark.parametrize(
    ("release", "printed"),
    [
        ("0.1.1", "23 [41, 13, 23, 41, 1] (1, 3, 32, 32)"),
        ("0.2.0", "23 2 2 (32, 32) True"),
        ("0.3.0", "15 {4} (32, 32) True <class 'str'>"),
        ("0.4.0", "trained with passes True 16 photos.parquet (32, 32) {'fresh'}"),
        ("0.5.0", "6 user 2 1 (32, 32)"),
        ("0.6.0", "10; 10; a corrected tulip; reject roses/1.png; (32, 32)"),
        ("0.7.0", "20; ['t2i', 'web']; first; (32, 32)"),
    ],
)
@pytest.mark.core
def test_a_program_prints_what_it_printed_with_its_release(open_project, capfd, release, printed):
    open_project(release)
    runpy.run_path(str(Path(__file__).with_name("programs") / f"{release}.py"))
    assert capfd.readouterr().out == f"{printed}\n"


@pytest.mark.parametrize("release", mark_middle_releases(WITH_ALL_HOMES[2:]))
def test_a_lora_and_a_home_keep_the_commit_of_their_base(open_project, hub, monkeypatch, tmp_path, release):
    old = open_project(release)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    commit = hub.push(HUB_NAME, Path("exported"))
    hub.push(HUB_NAME, Path("qwen"))  # its owner has replaced it since
    old("generate", PROMPT, "--model", "lora", "-o", "now.png")
    assert pixels("now.png") == pixels("lora.png") != pixels("generated.png")
    assert all(one["reused"] for one in old.json("run", *TUNED)["assets"])
    old("export", "--lora", "--home=tuned", "-o", "again")
    config = json.loads(Path("again/adapter_config.json").read_text())
    assert (config["base_model_name_or_path"], config["revision"]) == (HUB_NAME, commit)


@pytest.mark.parametrize("release", mark_middle_releases(WITH_ALL_HOMES[2:]))
def test_a_home_keeps_its_fit(open_project, release):
    old = open_project(release)
    assert all(one["reused"] for one in old.json("run", *FITTED)["assets"])
    assert resume("fitted").recipe.levels["256"].cell == 8


def list_outdated_curation(states):
    """Return the outdated assets but the tokens, packs and first stage, which all old homes share."""
    assert set(states.values()) <= {"fresh", "outdated"}
    first = next(key for key in states if key.startswith("training/"))
    outdated = {key for key, state in states.items() if state == "outdated"}
    return {key for key in outdated - {first} if not key.startswith(("tokens/", "packs/"))}


def assert_only_curation_is_outdated(states):
    assert all(key.startswith("t2i/") for key in list_outdated_curation(states))


@pytest.mark.parametrize("release", mark_middle_releases(WITH_ALL_HOMES[3:]))
def test_a_home_of_photos_keeps_its_autoencoder_its_views_and_what_it_forgot(open_project, release):
    if release == "0.5.0":  # This home's recipe names the encoder, so the preflight checks look for it.
        require_model(DINOV2)
    old = open_project(release)
    states = {one["asset"]: one["state"] for one in old.json("status", "--home=photos-home")["assets"]}
    if release < "0.5.0":
        assert states.pop("t2i/filtered") == "outdated"
        assert "--set curation.t2i.altered_copies=across_drops" in old("status", "--home=photos-home")
    assert_only_curation_is_outdated(states)
    assert all(one["reused"] for one in old.json("run", *PHOTOS)["assets"])
    old("generate", "roses photo", "--home=photos-home", "-o", "now.png")
    assert looks_like("now.png", "photo.png")
    old("generate", "roses photo", "--model", "photos-exported", "-o", "exported.png")
    assert Image.open("exported.png").size == (32, 32)

    # The stored signature of the forgotten image still recognises a copy under another name.
    Image.open(f"photos/{FORGOTTEN_PHOTO}").save("photos/tulips/copy.png", compress_level=0)
    Path("photos", FORGOTTEN_PHOTO).unlink()
    old("run", *PHOTOS, "--select=t2i/captioned")
    assert "forgotten" in old("trace", "tulips/copy.png", "--home=photos-home")
    assert "forgotten" not in old("trace", "tulips/00.png", "--home=photos-home")


@pytest.mark.parametrize("release", mark_middle_releases(WITH_ALL_HOMES[4:]))
def test_a_home_keeps_its_passes_its_table_its_labels_and_its_queue(open_project, release):
    old = open_project(release)
    assets = old.json("status", "--home=passes-home")["assets"]
    assert_only_curation_is_outdated({one["asset"]: one["state"] for one in assets})
    for command in (PASSES, ["--home=passes-home"]):
        assert all(one["reused"] for one in old.json("run", *command)["assets"])
    (model,) = old.json("models", "--home=passes-home")["models"]
    assert (model["name"], model["note"], model["pinned"]) == ("first", "trained with passes", True)
    old("generate", "roses", "--model=first", "--home=passes-home", "-o", "now.png")
    assert pixels("now.png") == pixels("passes.png")

    home = os.path.abspath("passes-home")
    requests = LaunchQueue(home, start=None, is_busy=None).read()
    assert [one.name for one in requests] == ["queued-1e-3", "queued-3e-3"]
    assert "training/pretrain" in [
        one["asset"]
        for one in old.json(*prepare_command(home, requests[0]), "--home=passes-home")["assets"]
        if not one["reused"]
    ]


@pytest.mark.parametrize("release", mark_middle_releases(WITH_ALL_HOMES[5:]))
def test_a_home_of_unified_keeps_its_splits_its_corrections_and_its_layers(open_project, release):
    old, home = open_project(release), "--home=unified-home"
    states = {one["asset"]: one["state"] for one in old.json("status", home)["assets"]}
    videos = ("video/scored", "video/tracked") if release == "0.5.0" else ("video/scored",)
    outdated = ("t2i/scored", "subject/scored", "edit/scored", "edit/size_matched", "edit/judged", *videos)
    assert list_outdated_curation(states) == {*outdated, "t2i/deduplicated", "t2i/captioned"}
    assert "validation (2 files) is held out, test (2 files) is left out" in old("status", home)
    for command in (json.loads(Path(UNIFIED_COMMAND).read_text()), [home]):
        assert [one["asset"] for one in old.json("run", *command)["assets"] if not one["reused"]] == []
    old("generate", "roses photo", home, "-o", "now.png")
    assert pixels("now.png") == pixels("unified.png")
    small, large = (one["model"] for one in old.json("models", home)["models"] if "pretrain" in one["stage"])
    before, after = (old.json("compare", large, small, *flag, home) for flag in ([], ["--evaluate"]))
    assert (list(before["missing"]), after["missing"]) == ([small], {})
    assert list(before["families"]["edit"]["held-out loss"]) == [large]
    assert after["families"]["edit"]["held-out loss"][small]["incomparable"] == "other packs"

    rejected, reworded = CORRECTIONS
    assert "rejected_by_user" in old("trace", rejected, home)
    assert "rejected_by_user" not in old("trace", reworded, home)
    project = nextscale.Project(home="unified-home")
    assert CORRECTIONS[reworded][1] in project.catalogue("t2i/corrected", ["text"])["text"].to_pylist()
    keys = ("curation.video.max_asked", "vlm.kind", "stages.pretrain_large.decay")
    assert [project.recipe(key)[0]["layer"] for key in keys] == ["fit", "user", "file"]

    # Release 0.5.0 stored only sample ids, which a caption changes.
    for name in CORRECTIONS:
        Path("unified/photos", name).with_suffix(".txt").write_text("a caption that was added later")
    assert not [line for line in project.run("t2i/corrected").warnings if "correction" in line]
    rows = {row["source"]: row for row in project.catalogue("t2i/corrected").to_pylist()}
    assert {rows[name]["caption"] for name in CORRECTIONS} == {"a caption that was added later"}
    assert (rows[rejected]["reason"], rows[reworded]["text"]) == (
        "rejected_by_user",
        CORRECTIONS[reworded][1],
    )


@pytest.mark.parametrize("release", mark_middle_releases(WITH_ALL_HOMES[6:]))
def test_a_home_of_pages_keeps_its_corrections_its_takedown_and_its_continued_model(open_project, release):
    old, home = open_project(release), WEB[0]
    status = old.json("status", home)
    states = {one["asset"]: one["state"] for one in status["assets"]}
    assert list_outdated_curation(states) == {"web/scored", "t2i/scored", "t2i/deduplicated", "t2i/captioned"}
    assert "takedown_warnings" not in status
    assert [one["asset"] for one in old.json("run", home)["assets"] if not one["reused"]] == []
    models = old.json("models", home)["models"]
    assert sorted((one["step"], one["current"]) for one in models) == [(4, False), (6, True)]
    assert "first at step 6; its base model read it once" in old("trace", "3.md", home)
    old("generate", "roses photo", home, "-o", "now.png")
    assert pixels("now.png") == pixels("web.png")

    # The purged image returns in a new page, so today's code must apply what the release has stored.
    Path("web/pages/new.md").write_text(f"{make_text(50)}\n\n![](2a.png)")
    old("run", "--select=web/corrected", home)
    assert "rejected forgotten" in old("trace", "new.md", home)
    old("export-dataset", "--family=web", "--format=parquet", "-o", "out", home)
    texts = {row["source"]: row["texts"] for row in pq.read_table("out/data").to_pylist()}
    assert texts.keys() == {f"{number}.md#piece=1" for number in (1, *range(3, 12))}
    assert CORRECTED_TEXT in texts["1.md#piece=1"]


@pytest.mark.parametrize("release", ["0.7.0"])
@pytest.mark.core
def test_a_home_keeps_its_shared_images_its_sharded_checkpoint_and_its_current_model(open_project, release):
    old, home = open_project(release), SHARED[0]
    assert all(one["reused"] for one in old.json("run", "--select=t2i/captioned", home)["assets"])
    old("run", "--select=web/corrected", home)  # The pages got new dates after their last run.
    old("export-dataset", "--format=parquet", "-o", "out", home)
    images = {row["source"]: row["image"]["bytes"] for row in pq.read_table("out/data").to_pylist()}
    assert images == {path.name: path.read_bytes() for path in Path("shared/photos").glob("*.png")}
    old("export-dataset", "--family=web", "--format=parquet", "-o", "pages", home)
    texts = {row["source"]: row["texts"] for row in pq.read_table("pages/data").to_pylist()}
    assert texts.keys() == {f"{number}.md#piece=1" for number in (0, 1, 3)}
    assert CORRECTED_TEXT in texts["1.md#piece=1"]

    (model,) = old.json("models", home)["models"]
    assert (model["name"], model["current"], model["checkpoints"]) == ("first", True, [2, 4])
    assert (
        json.loads(Path(model["folder"], "checkpoints/step-00000004/rank-00001.json").read_text())["format"]
        == 3
    )
    for options, is_same in ((), True), (("--step=4",), True), (("--step=2",), False):
        old("generate", "rose", home, "-o", "now.png", *options)
        assert looks_like("now.png", "shared.png") == is_same
    old("generate", "rose", "--model=shared-exported", "-o", "exported.png")
    old("continue", "--steps=1", home)
    assert "continuing from step" in old.said


@pytest.mark.core
def test_a_home_of_nextflow_keeps_its_trial_its_answers_its_takedown_and_its_queue(open_project):
    """The VLM's server is gone, so any query would fail."""
    old, home = open_project("0.8.0"), "--home=nextflow-home"
    assert {one["state"] for one in old.json("status", home)["assets"]} == {"fresh", "outdated"}
    trial = [home, "--experiment", "--select=training/sft", f"--set={TRIAL}"]
    for command in (json.loads(Path(NEXTFLOW_COMMAND).read_text()), [home], trial):
        assert [one["asset"] for one in old.json("run", *command)["assets"] if not one["reused"]] == []
    models = {one["name"]: one for one in old.json("models", home)["models"] if one["name"]}
    assert [(one["current"], one["trial"]) for one in map(models.get, ("first", "trial"))] == [
        (True, False),
        (False, True),
    ]
    assert all(Path(one["recipe_file"]).exists() for one in models.values())
    for name in models:
        old("generate", "roses", f"--model={name}", "-o", "now.png", home)
        assert pixels("now.png") == pixels(f"{name}.png")
    assert "rejected forgotten" in old("trace", "2.mp4", home)
    assert "training/sft" in old("trace", "roses/2.png", home)
    project = nextscale.Project(home="nextflow-home")
    assert CORRECTED_TEXT in project.catalogue("t2i/corrected", ["text"])["text"].to_pylist()

    train, evaluate = LaunchQueue(project.home, start=None, is_busy=None).read()
    assert prepare_command(project.home, evaluate)[-1] == "--evaluate"
    command = prepare_command(project.home, train)
    assert not any(one.startswith("--recipe") for one in command)
    assert [one["asset"] for one in old.json(*command, home)["assets"] if not one["reused"]] == [
        "training/sft"
    ]

    (folder,) = project.folders("video/interleaved")
    # A Parquet file names the release of pyarrow that wrote it, so only the tar has the same bytes.
    tar, rows = Path(folder, "data/000000.tar"), project.catalogue("video/interleaved")
    answered = tar.read_bytes()
    assert b"petals" in answered
    shutil.rmtree(folder)
    project.run("video/interleaved")
    # The job's current version writes to another folder.
    tar = Path(project.folders("video/interleaved")[0], "data/000000.tar")
    assert (tar.read_bytes(), project.catalogue("video/interleaved")) == (answered, rows)


@pytest.mark.core
def test_a_lora_with_the_rows_of_chat_markers_opens_as_a_model_a_checkpoint_and_an_export(
    open_project, monkeypatch, tmp_path
):
    old, home = open_project("0.9.0"), "--home=nextflow-home"
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    for command in ([home], [home, "--experiment", "--select=training/sft", *LORA_TRIAL]):
        assert [one["asset"] for one in old.json("run", *command)["assets"] if not one["reused"]] == []
    for name, *options in (["first"], ["trial"], ["trial", "--step=2"], ["trial-lora"]):
        old("generate", "roses", f"--model={name}", "-o", "now.png", home, *options)
        assert pixels("now.png") == pixels(f"{name}.png")
    old("export", "--lora", "--model=trial", "-o", "again", home)
    then, now = (load_file(f"{folder}/adapter_model.safetensors") for folder in ("trial-lora", "again"))
    assert any("trainable_tokens" in name for name in then)
    torch.testing.assert_close(now, then)


def list_stored_photos():
    """Return the numbers of the photos of `shared-home` whose bytes are in any of its files."""
    data = b"".join(path.read_bytes() for path in Path("shared-home").rglob("*") if path.is_file())
    return {number for number in range(28) if make_image(200 + number) in data}


@pytest.mark.parametrize("is_plugged", [True, False])
@pytest.mark.core
def test_a_purge_is_complete_in_a_home_that_0_7_has_updated_and_cleaned(open_project, is_plugged):
    """That release has removed the scores of the model's data, in which photo 2 has an earlier caption."""
    old, home = open_project("0.7.0"), SHARED[0]
    old("run", "--select=t2i/captioned,web/corrected", home)
    before = list_stored_photos()
    assert {2, 3} <= before
    assert "training/pretrain" in old("trace", "01.png", home)
    if not is_plugged:
        Path("shared").rename("unplugged")
    assert "seen by:" in old("forget", "02.png", "--purge", "--yes", home)
    assert list_stored_photos() == before - ({2, 3} if is_plugged else {2})
    Path("request.png").write_bytes(make_image(200 + 9))
    assert "found no copy" in old("forget", "request.png", "--purge", "--yes", home)
    assert before - list_stored_photos() - {3} == {2, 9}
    assert "training/pretrain" in old("trace", "01.png", home)


@pytest.mark.core
def test_clean_leaves_no_partly_shared_output_of_0_7_and_rebuilds_nothing(open_project):
    old, home = open_project("0.7.0"), SHARED[0]
    (folder,) = map(Path, nextscale.Project(home="shared-home").folders("t2i/captioned"))
    assert 0 < len(list(folder.glob("data/*.tar"))) < len(list(folder.glob("data/*.index")))
    old("clean", "--yes", home)
    assert list(folder.glob("data/*.tar")) == []
    assert len(list(nextscale.Project(home="shared-home").webdataset("t2i/captioned"))) == 20
    shutil.rmtree("shared-home/dagster")  # The run then repeats the checks.
    assert all(one["reused"] for one in old.json("run", "--select=t2i/captioned", home)["assets"])


def browse_models(home):
    """Open the pages of the last pretraining with its curves, records and lineage, and name it."""
    with visit(home) as visitor:
        name = re.findall(r'data-model="(pretrain/.*?)"', visitor.read("/training"))[0]
        page = visitor.post("/training/label", data={"model": name, "name": "old"}).raise_for_status().text
        assert "<bdi>old</bdi></b> lacks: losses and results by family" in visitor.read(
            "/variants", model=name
        )
        for path in ("/", "/variants", "/draw", "/training/plan?stage=pretrain&steps=3"):
            visitor.read(path)
        loss = json.loads(re.findall(r"data-lines='(.*?)'", page)[0])[0]["url"]
        assert visitor.get(f"{loss}&x=tokens").json()["steps"] == 12
        visitor.read(f"{loss}&x=minutes")
        (records,) = addresses(page, "/data/t2i")
        record = visitor.read(addresses(visitor.read(f"{records}&sort=-sharpness"), "/record/")[0])
        assert "<bdi>old</bdi>" in visitor.read(addresses(record, "/way/", "hx-get")[0])


def test_a_home_opens_in_the_web_ui(old):
    browse_models(old.home)
    assert draws_as_then(old, "--model", "old")


def test_a_home_without_dagsters_history_opens(old):
    shutil.rmtree(old.home / "dagster")
    assert draws_as_then(old)
    assert old.run("--select", "t2i/captioned") == []


def test_an_interrupted_training_continues_and_nothing_else_is_repeated(old):
    folder = old.interrupt_last_training()
    assert [(one["finished"], one["step"]) for one in old.models("pretrain")] == [(False, 8)]
    assert old.run("--select", f"+{LAST[1]}") == LAST
    assert "continuing training/pretrain from step 8" in old.said
    assert old.status()[LAST[0]]["folder"] == str(folder)
    assert any((folder / "checkpoints/step-00000008").iterdir())
    assert draws_as_then(old) or old.release == "0.1.0"  # whose loss was corrected since


def test_a_stale_model_says_why_and_stays_reachable(old):
    (model,), name = old.models("pretrain"), old.models("pretrain")[0]["model"]
    changes = [
        "name=other",
        "curation.t2i.filters.min_side=33",
        "stages.pretrain.steps=20",
        "levels.tiny.schedule=[1]",
    ]
    begin(None, "recipe.yaml", changes)
    outputs = old.status()
    assert outputs["t2i/filtered"]["why"].startswith("setting filters.min_side: 32 -> 33")
    assert outputs[LAST[0]]["why"].startswith("setting stage.steps: 12 -> 20; input ")
    assert "stage.steps: 12 -> 20" in old("status")
    with resume(None).open_instance() as instance, open_site(str(old.home), instance) as site:
        visitor = TestClient(create_app(site))
        assert "stage.steps: 12 -&gt; 20" in visitor.get("/").text
        assert PROMPT in visitor.get("/training").text

    assert [(one["model"], one["recipe"], one["state"]) for one in old.models("pretrain")] == [
        (name, "small", "stale")
    ]
    assert draws_as_then(old)
    assert f"model: {name}, which is stale" in old.said
    assert draws_as_then(old, "--model", name)
    assert find_model(model["folder"]).trained.transformer == model["folder"]  # as `serve` does
    old("export", "--model", name, "-o", "again")
    assert "recipe `small`" in Path("again/README.md").read_text()
    assert old.json("trace", name)["checkpoint"]["stale"]
    assert model["folder"] in old("trace", "04.png")
    with pytest.raises(UserError, match=r"no such model.*nextscale models"):
        old("generate", PROMPT, "--model", "pretrain/000000")

    done = old.json("forget", "./images/04.png" if old.release != "0.1.0" else "04.png", "--yes")
    assert {one["family"] for one in done["documents"]} >= {"t2i", "understanding"}
    assert any(model["folder"] in one["checkpoints"] for one in done["documents"])
    assert old.home / "packs/alignment" in [Path(one).parent for one in done["removed"]]
    assert draws_as_then(old, "--model", name)
    old("export", "--model", name, "-o", "later")
    card = Path("later/data_cards/1-alignment.md").read_text()
    assert "**Documents forgotten after this model was trained on them: 1.**" in card
    kept = KEPT_IMAGES[old.release]
    assert f"| `t2i/filtered` | 24 | {kept} | {24 - kept} | 0 |" in card


@pytest.mark.parametrize("old", UNRECORDED, indirect=True)
def test_a_model_that_was_stale_before_the_upgrade_is_reachable(old):
    current = old.home / "recipes/current.yaml"
    text = current.read_text()
    for before, after in [("seed: 0", "seed: 1"), ("pretrain", "later"), ("    - 2\n", "")]:
        assert before in text
        text = text.replace(before, after)
    current.write_text(text.replace("latered", "pretrained"))
    (joint,) = (old.home / "checkpoints/tokenizer/joint").iterdir()
    shutil.copytree(next((old.home / "checkpoints/tokenizer/pixel").iterdir()), joint.with_name("0" * 16))

    (model,) = old.models("pretrain")
    assert (model["recipe"], model["state"]) == (None, "stale")
    assert draws_as_then(old, "--model", model["model"])
    old("export", "--model", model["model"], "-o", "again")
    assert model["folder"] in old("forget", "03.png", "--dry-run")


def test_damage_beside_a_model_does_not_hide_it(open_project, caplog):
    old = open_project("0.1.1")
    begin(None, "recipe.yaml", ["stages.pretrain.steps=20"])
    area = old.home / "checkpoints/pretrain"
    for stray in (area / ("f" * 16) / "manifest.parquet", area / "my-copy/notes.txt"):
        stray.parent.mkdir()
        stray.write_text("cut off")
    (record,) = (old.home / "recipes/outputs/checkpoints/pretrain").iterdir()
    whole = record.read_text()
    for damaged in (whole[:50], whole.replace('"packs/pretrain/', '"../../')):
        record.write_text(damaged)
        assert [(one["step"], one["recipe"]) for one in old.models("pretrain")] == [(12, None)]
    assert f"{area}/{'f' * 16} is skipped" in caplog.text
    assert draws_as_then(old, "--stage", "pretrain")


def test_a_stage_starts_from_a_stored_model(open_project):
    old = open_project("0.1.1")
    (model,) = old.models("pretrain")
    start = f"stages.alignment.start_from={model['model']}"
    assert old.run("--set", start, "--select", "training/alignment") == ["training/alignment"]
    later = old.json("trace", model["model"])["after"]
    assert [one["folder"] for one in later] == [old.status()["training/alignment"]["folder"]]
    assert draft(None, None, [f"{start}@8"]).recipe.stages["alignment"].start_from.startswith(model["folder"])
    assert old.run("--set", start, "--select", "training/alignment") == []


def test_a_raised_version_repeats_nothing_until_it_is_asked_to(open_project, monkeypatch):
    old = open_project("0.1.1")
    folder = old.interrupt_last_training()
    raise_version(monkeypatch, training, corrections={"5": "the loss counts every token"})
    alignment = old.status()["training/alignment"]
    assert alignment["state"] == "outdated"
    assert alignment["why"] == "made by version 3 of its job, now 5; since then: the loss counts every token"
    assert not draws_as_then(old, "--stage", "alignment", "--step", 8, "--seed", 1)
    assert old.run() == LAST
    assert draws_as_then(old)
    assert old.status()[LAST[0]]["folder"] == str(folder)

    assert old.run("--rebuild", LAST[0], "--select", LAST[0]) == LAST[:1]
    assert [one["state"] for one in old.models("pretrain")] == ["stale", "fresh"]
    assert old.status()["training/alignment"] == alignment
    assert old.run("--rebuild", LAST[0], "--select", LAST[0]) == []
    assert "nothing to rebuild" in old.said


@pytest.mark.parametrize("is_upgraded", [True, False])
def test_an_input_that_a_newer_library_rebuilt_starts_no_training(open_project, monkeypatch, is_upgraded):
    old, before = open_project("0.1.1"), pack_job.run
    # The current jobs build both outputs, so that no job's version can explain a difference later.
    for area in ("packs", "checkpoints"):
        shutil.rmtree(old.home / area / "pretrain")
    old.run(f"--select=packs/pretrain,{LAST[0]}")
    shutil.rmtree(old.status()["packs/pretrain"]["folder"])
    monkeypatch.setattr(pack_job, "run", lambda spec, to: before(spec.model_copy(update={"seed": 1}), to))
    if not is_upgraded:  # The user's own deletion is then the only cause of the new bytes.
        assert LAST[0] in old.run(f"--select=packs/pretrain,{LAST[0]}")
        return
    versions = origins.read_library_versions() | {"pyarrow": "99.0.0"}
    for module in (origins, repeats):
        monkeypatch.setattr(module, "read_library_versions", lambda: versions)
    with pytest.raises(
        UserError, match=r"would be trained again .* after an upgrade of pyarrow; .* --rebuild"
    ):
        old.run(f"--select=packs/pretrain,{LAST[0]}")
    assert len(old.models("pretrain")) == 1
    assert old.run("--set=stages.pretrain.steps=10", f"--select={LAST[0]}") == LAST[:1]


def test_rebuilt_inputs_do_not_start_a_training_by_themselves(open_project, monkeypatch):
    old = open_project("0.1.1")
    raise_version(monkeypatch, packing)
    before = pack_job.run

    def corrected(spec, report):
        return before(spec.model_copy(update={"seed": 1}), report)

    monkeypatch.setattr(pack_job, "run", corrected)
    assert old.run() == []
    refusal = r"training/pretrain: would be trained again .* packs/pretrain; .* --rebuild training/pretrain\+"
    for options in (["--rebuild", "packs/pretrain"], []):
        with pytest.raises(UserError, match=refusal):
            old.run(*options)
    assert len(old.models("pretrain")) == 1
    assert old.status()[LAST[0]]["why"] == "input packs/pretrain changed"
    assert (
        old.run("--set", "stages.pretrain.steps=10", "--select", LAST[0]) == LAST[:1]
    )  # the user's own change


def test_a_copied_source_and_newer_code_do_not_start_a_training(open_project, monkeypatch):
    old = open_project("0.1.1")
    raise_version(monkeypatch, t2i)
    before = score_job.run

    def corrected(spec, report):
        made = before(spec, report)
        note = Output(spec.output).publish("data/new.txt", b"a new file")
        return Output(spec.output).commit(made.model_copy(update={"files": (*made.files, note)}))

    monkeypatch.setattr(score_job, "run", corrected)
    os.utime("images/03.png")
    with pytest.raises(UserError, match=r"tokenizer/semantic: would be trained again .* t2i/scored;"):
        old.run()


@pytest.mark.parametrize("asks", [True, False])
def test_begun_questions_to_a_model_continue_after_a_raised_version(open_project, monkeypatch, asks):
    def folder():
        return next(one.folder for one in workspace.places() if one.asset.key == "understanding/written")

    open_project("0.1.1")
    model = "vlm={kind: openai, base_url: 'http://127.0.0.1:9/v1', model: judge}"
    workspace = draft(None, "recipe.yaml", [model if asks else "curation.understanding.inverted=0.1"])
    storage.publish_bytes(f"{(begun := folder())}/units/000000.json", b"{}")
    raise_version(monkeypatch, understanding)
    assert (folder() == begun) == asks  # what costs nothing but time starts again with today's code


def test_dagster_materializes_outputs_of_the_first_release_without_making_them(open_project):
    old = open_project("0.1.0")
    workspace = resume(None)
    stored = old.files()
    with workspace.open_instance() as instance:
        for keys, drop in [(["t2i/deduplicated", "t2i/captioned"], "t2i-0000"), (["packs/pretrain"], None)]:
            assets = build_assets(workspace.project())
            done = dg.materialize(assets, selection=keys, partition_key=drop, instance=instance)
            events = done.get_asset_materialization_events()
            assert [one.materialization.metadata["reused"].value for one in events] == [True] * len(keys)
    assert stored.items() <= old.files().items()
    assert {one["state"] for one in old.status().values()} == {"outdated"}


def test_a_home_keeps_the_text_tokenizer_that_its_language_model_was_trained_with(open_project):
    open_project("0.1.0")
    for home, is_kept in (("home", True), ("new", False)):
        model = draft(home, "folder", ["model.preset=null", "model.pretrained=./qwen"]).recipe.model
        assert (model.text_tokenizer == "builtin") is is_kept


def test_models_in_a_bucket_are_listed_and_draw(open_project, s3_root, monkeypatch, tmp_path):
    old = open_project("0.1.1")
    for path in old.files():
        if path.relative_to(old.home).parts[0] in ("checkpoints", "recipes"):
            storage.publish_bytes(f"{s3_root}/home/{path.relative_to(old.home)}", path.read_bytes())
    monkeypatch.setenv("NEXTSCALE_HOME", f"{s3_root}/home")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (model,) = old.models("pretrain")
    assert (model["step"], model["checkpoints"]) == (12, [8, 12])
    assert draws_as_then(old, "--model", model["model"])


def test_todays_jobs_build_on_what_the_first_release_made(open_project):
    old = open_project("0.1.0")
    assert old.run("--set", "stages.pretrain.packing.max_tokens=1024") == ["packs/pretrain", *LAST]
    with pytest.raises(
        UserError, match=r"training/alignment: would be trained again .* nextscale 0.1.0 made it"
    ):
        old.run("--rebuild", "tokens/t2i")
    assert old.status()["tokens/t2i"]["state"] == "fresh"
    made = old.run("--set", "curation.t2i.balance.max_share=0.99", "--select", "t2i/balanced")
    assert made == ["t2i/scored", "t2i/filtered", "t2i/topics", "t2i/balanced"]


def test_forgetting_in_a_home_of_the_first_release_trains_again(open_project):
    old = open_project("0.1.0")
    assert old.json("forget", "03.png", "--yes")["made"] == ["packs/alignment", "packs/pretrain"]
    assert old.run("--select", "training/alignment") == ["training/alignment"]


def test_relative_weights_of_the_first_release_are_found_from_any_folder(open_project, monkeypatch):
    old = open_project("0.1.0")
    monkeypatch.chdir("images")
    assert {one["state"] for one in old.status().values()} == {"outdated"}
    monkeypatch.chdir("..")
    begin(None, "recipe.yaml", ["stages.pretrain.steps=20"])
    monkeypatch.chdir("images")  # as Dagster's processes do
    assert [key for key, one in old.status().items() if one["state"] == "stale"] == LAST


def test_a_changed_file_is_noticed_in_a_home_of_the_first_release(open_project):
    old = open_project("0.1.0")
    Path("images/03.txt").write_text("a yellow square, number 3")
    assert old.run("--select", "t2i/scored") == ["t2i/scored"]
    assert old.status()["t2i/filtered"]["why"].startswith("input t2i/scored changed")


def test_a_shipped_recipe_means_what_it_meant_in_a_home_of_the_first_release(tmp_path):
    (tmp_path / "recipes").mkdir()
    shutil.copy(
        Path(__file__).with_name("recipes-0.1.0") / "folder-stored.yaml", tmp_path / "recipes/current.yaml"
    )
    assert draft(str(tmp_path), "folder").recipe.sources.t2i.shard_records == 256
    assert draft(str(tmp_path / "new"), "folder").recipe.sources.t2i.shard_records == 64


@contextmanager
def read_only(home):
    paths = [home, *home.rglob("*")]
    for path in paths:
        path.chmod(0o555)
    is_root = os.geteuid() == 0
    if is_root:
        os.setresuid(NOBODY, NOBODY, 0)
    try:
        yield
    finally:
        if is_root:
            os.setresuid(0, 0, 0)
        for path in paths:
            path.chmod(0o755)


@pytest.mark.parametrize("release", mark_middle_releases(RELEASES))
def test_a_read_only_home_opens(open_project, caplog, tmp_path_factory, release):
    with TemporaryDirectory() as folder:  # which, unlike `tmp_path`, others can reach
        old = open_project(release, Path(folder))
        model = old.models("pretrain")[0]["model"]  # imports what another user may not be able to read
        old("trace", "04.png")
        outputs = old.status()
        shutil.rmtree(old.home)
        shutil.copytree(unpack_release(release, tmp_path_factory.getbasetemp()) / "home", old.home)
        stored = old.files()
        os.chmod(folder, 0o777)
        with read_only(old.home):
            assert old.status() == outputs
            assert "in memory, because it is read-only" in caplog.text
            assert "training/pretrain" in old("trace", "04.png")
            assert find_model(model).trained.transformer == outputs[LAST[0]]["folder"]
            with pytest.raises(UserError, match="the home is read-only"):
                old("run")
        assert old.files() == stored
        assert old.status() == outputs  # The home is now writable, and is migrated for good.
        assert (old.home / "home.json").exists()


def test_a_comparison_says_that_an_old_model_has_nothing_held_out(open_project):
    old = open_project(RELEASES[0])
    (model,) = (one["model"] for one in old.models("pretrain"))
    assert "to compute what is missing" in old("compare", model)
    assert "cannot be computed: no document is held out" in old("compare", model, "--evaluate")
    assert old.run() == []
