"""The recipe `unified` at a tiny size: four families to GRPO, each family alone, and useless sources."""

import json
import re
import shlex
import shutil
import sys
from contextlib import chdir, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from subprocess import CompletedProcess
from unittest.mock import patch

import pyarrow.parquet as pq
import pytest
from fastapi.testclient import TestClient
from PIL import Image
from tests.jobs.common.vlm.server import VlmServer
from tests.unfitted import begin
from tests.unified_inputs import (
    FOLDERS,
    STAGES,
    as_options,
    name_sources,
    shrink_captioned_steps,
    write_unified_inputs,
)

from nextscale import load
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.pipelines.cli.main import main
from nextscale.pipelines.pages.app import create_app, open_site

pytestmark = pytest.mark.usefixtures("ray_session")

ONE_WORKER = {f"stages.{stage}.workers": 1 for stage in STAGES}
FROZEN = {"learning_rate": 0, "steps": 2}


def call(home, *arguments):
    out, err = StringIO(), StringIO()
    argv = ["nextscale", *arguments, *(() if "--home" in arguments else ("--home", str(home)))]
    with chdir(home.parent), patch.object(sys, "argv", argv), redirect_stdout(out), redirect_stderr(err):
        return CompletedProcess(arguments, main(), out.getvalue(), err.getvalue())


def run(home, overrides):
    done = call(home, "run", "--recipe", "unified", *as_options(overrides))
    assert done.returncode == 0, done.stderr
    return done


def evaluation_of(home):
    (folder,) = (home / "evals/pretrain_large/families").iterdir()
    return folder, read_manifest(str(folder)).metadata["families"]


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    folder = tmp_path_factory.mktemp("unified")
    return folder, write_unified_inputs(folder)


@pytest.fixture(scope="module")
def whole(inputs, ray_session):
    """The home and the output of a run on all four families, whose last stage has two workers."""
    folder, overrides = inputs

    def answer(seen):
        name = "caption" if len(seen.pictures) == 1 else "text"
        return {name: f"A square moves past stone {sum(seen.pictures[-1])}."}

    with VlmServer(answer) as server:
        vlm = server.settings(fill_captions=True, test_sight=False)
        own = {"vlm": vlm.model_dump(), "stages.pretrain_small.workers": 1}
        own |= {
            "curation.t2i.captions.max_asked": 3,
            "curation.video.max_asked": 1,
            "reinforcement.workers": 1,
            "overview": True,
            "family_evaluation.compare_with_start": True,
        }
        done = run(folder / "home", overrides | shrink_captioned_steps(folder) | name_sources(folder) | own)
    return folder / "home", done, server.seen


@pytest.fixture(scope="module")
def details(whole):
    """The summary of the run on all four families, with `--verbose`."""
    return call(whole[0], "run", "--verbose").stdout


def test_the_run_prints_its_mixture_and_what_the_vlm_left_out(whole, details):
    home, done, questions = whole
    assert "mixture: t2i, understanding, edit, subject, video, in shares" in done.stderr
    assert "the VLM left out 9 images" in details
    assert "the VLM left out 2 clips" in details
    assert done.stderr.count("as the model will see it") == 2  # The stages have different levels.
    shown = [len(one.pictures) for one in questions]
    assert (shown.count(1), set(shown)) == (3 + 1, {1, 2})  # The clip gets a caption and transition texts.
    (catalogue,) = (home / "curated/t2i/captioned").rglob("catalogue.parquet")
    captions = pq.read_table(catalogue)["text"].to_pylist()
    assert [sum(word in one for one in captions) for word in ("square", "photo")] == [3, 9]


def test_every_family_has_a_loss_a_sheet_and_scores_beside_copying(whole):
    home, done, _ = whole
    folder, families = evaluation_of(home)
    assert (
        set(families)
        == {*FOLDERS, "understanding"}
        == {path.stem for path in (folder / "pictures").iterdir()}
    )
    for family, own in families.items():
        assert f"{family}: {own['loss_at_start']:.2f} to {own['loss']:.2f}" in done.stdout
        assert own["loss"] != own["loss_at_start"]
        assert ("shuffled_inputs" in own) == (family != "t2i")
        assert ("similarity_of_copy" in own) == (family in ("edit", "subject", "video"))
    assert families["edit"]["shuffled_inputs"] != families["edit"]["own_inputs"]
    assert "\nGRPO, on 4 fresh seeds: " in done.stdout


def test_every_familys_results_are_compared_with_those_at_the_start(whole):
    home, done, _ = whole
    for family, own in evaluation_of(home)[1].items():
        score = "word_overlap" if family == "understanding" else "similarity"
        verdict = done.stdout.partition(f"\n  {family}: ")[2].splitlines()[1]
        assert f"than at the start ({own[f'{score}_at_start']:.2f})" in verdict
        assert verdict.endswith(f" {own[score]:.2f}")
        assert family == "understanding" or own["pixel_error"] != own["pixel_error_at_start"]


def test_a_model_that_has_not_changed_is_no_better_than_at_the_start(inputs, tmp_path):
    folder, overrides = inputs
    own = {f"stages.{stage}.{key}": value for stage in STAGES for key, value in FROZEN.items()}
    own |= {"family_evaluation.compare_with_start": True}
    done = run(tmp_path / "home", overrides | ONE_WORKER | own | name_sources(folder, "edit"))
    edits = evaluation_of(tmp_path / "home")[1]["edit"]
    assert edits["pixel_error"] == edits["pixel_error_at_start"]
    assert "its images are no better than at the start" in done.stdout
    assert "no family's held-out loss fell" in done.stdout


def test_a_comparison_has_each_familys_loss_and_the_steps_of_all_stages(whole):
    home = whole[0]
    models = [f"{stage}/{next((home / 'checkpoints').glob(f'**/{stage}/*')).name[:8]}" for stage in STAGES]
    found = json.loads(call(home, "compare", "--json", *models).stdout)
    small, large = found["variants"]
    assert found["variants"][large]["steps"] == [[stage, 6] for stage in STAGES]
    assert set(found["families"]) == {*FOLDERS, "understanding"}
    for family, own in evaluation_of(home)[1].items():
        assert found["families"][family]["held-out loss"][large]["value"] == pytest.approx(own["loss"])
    assert list(found["missing"]) == [small]
    printed = " ".join(call(home, "compare", *models).stdout.split())
    assert "12 (pretrain_small 6," in printed


def test_a_grpo_model_is_evaluated_on_the_documents_that_its_base_held_out(whole, tmp_path):
    home = shutil.copytree(whole[0], tmp_path / "home", symlinks=True)
    base, tuned = (
        f"{stage}/{next((home / 'checkpoints' / stage).iterdir()).name[:8]}" for stage in (STAGES[-1], "rl")
    )
    found = json.loads(call(home, "compare", "--json", "--evaluate", base, tuned).stdout)
    assert found["missing"] == {}
    for metrics in found["families"].values():
        losses = metrics["held-out loss"]
        assert losses[tuned]["difference"]["documents"] == losses[base]["documents"]


def test_the_tokenized_copy_is_the_input_after_encoding_and_decoding(whole, details):
    home, *_ = whole
    folder, families = evaluation_of(home)
    rows = pq.read_table(folder / "data/examples.parquet").to_pylist()
    row = next(row for row in rows if row["family"] == "edit")
    given, target = (to_tensor([Image.open(folder / row[name])]) for name in ("input_path", "target_path"))
    model = load(home=home)
    (schedule,) = model.trained.levels[model.trained.level].schedules()
    copy = model.tokenizer.decode(model.tokenizer.encode(given, schedule), schedule)
    expected = pytest.approx(float((copy - target).abs().mean() / 2), abs=2e-4)
    assert row["pixel_error_of_tokenized_copy"] == expected
    assert row["pixel_error_of_copy"] != expected
    stated = f"and {families['edit']['similarity_of_tokenized_copy']:.3f} after the tokenizer"
    assert stated in details


def test_no_evaluated_example_was_trained_on(whole):
    home, *_ = whole
    evaluated = pq.read_table(evaluation_of(home)[0] / "data/losses.parquet")["example"].to_pylist()
    for stage in STAGES:
        rows = pq.read_table(list((home / "packs" / stage).rglob("catalogue-*.parquet"))).to_pylist()
        reasons = {f"{row['sample_id']:016x}": row["reason"] for row in rows}
        assert {reasons[one] for one in evaluated} == {"held_out"}
        assert None in reasons.values()


def test_the_summary_leads_with_the_losses_and_names_each_sheet_and_the_overview(whole, details):
    home, done, _ = whole
    assert done.stdout.splitlines()[2] == "held-out loss, from the start to the end of pretrain_large:"
    rows = re.findall(r"(\w+) (\d+) of (\d+)", re.search(r"(?m)^records kept: (.*)", done.stdout)[1])
    assert sorted(family for family, *_ in rows) == sorted({*FOLDERS, "understanding"})
    sheets = re.findall(r"(?m)^    examples: (.*)", done.stdout)
    assert {home.parent / one for one in sheets} == set((evaluation_of(home)[0] / "pictures").iterdir())
    assert done.stdout.partition("warning:")[0].count("/pictures") == len(sheets) + 1
    (image,) = home.glob("evals/rl/overview/*/pictures/*")
    assert f"  {image.relative_to(home.parent)}\n" in done.stdout
    shown = read_manifest(str(image.parents[1])).metadata["records"]
    losses = pq.read_table(evaluation_of(home)[0] / "data/losses.parquet").to_pylist()
    first = {one: min(row["example"] for row in losses if row["family"] == one) for one, *_ in rows}
    assert shown == {family: {"sample_id": name, "held_out": True} for family, name in first.items()}
    assert ("copying the input" in details, "copying the input" in done.stdout) == (True, False)


def test_each_suggested_command_generates(whole, details):
    home, done, _ = whole
    brief, commands = (
        dict(re.findall(r"^  ([a-z ]+):\s+\S*nextscale (generate .*)$", one.partition("next:")[2], re.M))
        for one in (done.stdout, details)
    )
    assert list(brief) == ["generate", "edit"]
    assert list(commands) == ["generate", "describe", "edit", "same subject", "next frame"]
    assert "Make it black and white." in commands["edit"]
    assert [bool(re.search("[0-9a-f]{16}", one["edit"])) for one in (brief, commands)] == [False, True]
    for command in (commands | brief).values():
        made = call(home, *shlex.split(command))
        assert made.returncode == 0, made.stderr


@pytest.mark.parametrize("family", FOLDERS)
def test_trace_follows_a_record_of_each_family_to_the_grpo_model(whole, family):
    home, *_ = whole
    packs = pq.read_table(list((home / "packs/pretrain_large").rglob("catalogue-*.parquet"))).to_pylist()
    for status, is_trained in (("kept", True), ("rejected", False)):
        row = next(one for one in packs if (one["portion"], one["status"]) == (family, status))
        traced = json.loads(call(home, "trace", f"{row['sample_id']:016x}", "--json").stdout)
        links = {(one["asset"], one["link"]) for own in traced["documents"] for one in own["checkpoints"]}
        assert (("training/pretrain_large", "packs") in links) == is_trained
        assert any(asset == "training/rl" for asset, _ in links) == is_trained


def test_the_ui_hides_the_evaluations_copies_of_a_forgotten_record(whole, tmp_path):
    home = shutil.copytree(whole[0], tmp_path / "home", symlinks=True)
    rows = pq.read_table(evaluation_of(home)[0] / "data/examples.parquet").to_pylist()
    gone, other = (next(row for row in rows if row["family"] == family) for family in ("edit", "video"))
    forgot = call(home, "forget", gone["example"], "--yes")
    assert forgot.returncode == 0, forgot.stderr
    workspace, route = begin(str(home), None, []), "/file/evaluation/pretrain_large/families"
    with workspace.open_instance() as instance, open_site(workspace.home, instance) as site:
        client = TestClient(create_app(site))
        responses = [client.get(route, params={"path": row["target_path"]}) for row in (gone, other)]
    assert [response.status_code for response in responses] == [404, 200]


def test_a_purge_removes_the_evaluations_copies_of_a_record(whole, tmp_path):
    home = shutil.copytree(whole[0], tmp_path / "home", symlinks=True)
    folder, _ = evaluation_of(home)
    rows = pq.read_table(folder / "data/examples.parquet").to_pylist()
    example = next(row for row in rows if row["family"] == "edit")
    assert (folder / example["target_path"]).exists()
    purged = call(home, "forget", example["example"], "--purge", "--yes")
    assert purged.returncode == 0, purged.stderr
    assert not folder.exists()
    assert not list(home.glob("evals/rl/overview/*/*"))


@pytest.mark.parametrize(
    "family",
    [
        "edit",
        *(
            pytest.param(one, marks=pytest.mark.chaos)
            for one in ("t2i", "subject", "video", "understanding", "text")
        ),
    ],
)
def test_a_family_works_alone(inputs, tmp_path, family):
    folder, overrides = inputs
    own = shrink_captioned_steps(folder) | {"reinforcement.workers": 1} if family == "t2i" else {}
    done = run(tmp_path / "home", overrides | ONE_WORKER | own | name_sources(folder, family))
    assert set(evaluation_of(tmp_path / "home")[1]) - {"understanding"} == {family} - {"understanding"}
    assert (
        (tmp_path / "home/curated/t2i").exists() == ("GRPO: left out" not in done.stderr) == (family == "t2i")
    )
    Image.new("RGB", (64, 64), "red").save(tmp_path / "input.png")
    for command in re.findall(r"nextscale (generate .*)$", done.stdout, re.M):
        assert call(tmp_path / "home", *shlex.split(command)).returncode == 0
    assert call(tmp_path / "home", "evaluate").returncode == 0
    assert call(tmp_path / "home", "export", "-o", "model").returncode == 0
    assert "nothing to do" in call(tmp_path / "home", "run").stdout


@pytest.mark.chaos
def test_empty_folders_of_every_other_family_are_left_out(inputs, tmp_path):
    folder, overrides = inputs
    others = name_sources(tmp_path, "t2i", "edit", "video", "text", "understanding")
    for uri in others.values():
        Path(uri).mkdir()
    others |= {"sources.text.kind": "jsonl", "sources.understanding.kind": "llava_onevision"}
    done = run(
        tmp_path / "home",
        overrides | ONE_WORKER | shrink_captioned_steps(folder) | others | name_sources(folder, "subject"),
    )
    assert set(evaluation_of(tmp_path / "home")[1]) == {"subject"}
    assert done.stdout.count("is left out of the training") >= 5


def test_sources_without_usable_data_are_reported_and_the_others_go_on(inputs, tmp_path):
    folder, overrides = inputs
    for name in FOLDERS.values():
        (tmp_path / name).mkdir()
    (tmp_path / "photos/broken.jpg").write_bytes(b"no image")
    shutil.copy(folder / "videos/0.mp4", tmp_path / "videos")
    sources = name_sources(tmp_path) | name_sources(folder, "edit")
    done = run(tmp_path / "home", overrides | ONE_WORKER | shrink_captioned_steps(folder) | sources)
    assert set(evaluation_of(tmp_path / "home")[1]) == {"edit"}
    for reason in (
        "t2i is left out of the training: curation kept none",
        "subject is left out",
        "video is left out of the training: its 1 document cannot be split",
    ):
        assert reason in done.stdout
    assert not (tmp_path / "home/checkpoints/rl").exists()
    assert call(tmp_path / "home", "generate", "Make it grey.", "-o", "out.png").returncode == 0

    evaluated = call(tmp_path / "home", "evaluate")
    assert evaluated.returncode == 0, evaluated.stderr

    missing = call(tmp_path / "home", "run", "--set", f"sources.subject.uri={tmp_path / 'mistyped'}")
    assert missing.returncode != 0
    assert "mistyped" in missing.stderr


def test_without_a_network_one_line_lists_the_downloads_before_any_work(inputs, hub, tmp_path):
    hub.shutdown()
    hub.server_close()
    sources = name_sources(inputs[0], "t2i", "edit")
    done = call(tmp_path / "home", "run", "--recipe", "unified", *as_options(sources))
    (line,) = (one for one in done.stderr.splitlines() if one.startswith(("error", "warning")))
    names = re.findall(r"hf download \S+/([\w.-]+)", line)
    assert sorted(names) == ["SmolVLM-256M-Instruct", "dinov2-small", "sd-vae-ft-mse"]
    assert done.returncode != 0
    assert not (tmp_path / "home/curated").exists()
