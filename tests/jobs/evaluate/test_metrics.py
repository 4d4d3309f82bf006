"""The metrics job on scenes, with an untrained model and tiny judges."""

import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
import torch
from PIL import Image
from tests.jobs.generate.batches import generated_batches, max_difference
from tests.jobs.support import (
    NARROW_MODEL,
    KilledError,
    commit,
    curated_scene,
    publish_tokenizer,
    publish_transformer,
)
from tests.model.pretend_cuda import pretend_cuda
from tests.model.pretend_gpu import pretend_gpu
from tiny_encoders import publish_encoder

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import UNAVAILABLE, Output, read_manifest, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.curated_tars import tar_bytes
from nextscale.jobs.curate.documents import caption_of
from nextscale.jobs.evaluate import image_sets, metrics_job
from nextscale.jobs.evaluate.judges import EncoderJudge, load_judge
from nextscale.jobs.evaluate.metrics_table import as_markdown
from nextscale.jobs.evaluate.real_images import read_split
from nextscale.jobs.evaluate.settings import Metrics, MetricsSettings
from nextscale.jobs.pack.contents import draw_fractions
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level

LEAST, SCENES = 8, 40


@pytest.fixture(autouse=True)
def cheap(monkeypatch):
    for module in (metrics_job, image_sets):
        monkeypatch.setattr(module, "LEAST_IMAGES", LEAST)
    monkeypatch.setattr(
        "nextscale.jobs.common.charts.sheets.encode_picture", lambda sheet: sheet.tobytes()[:99]
    )


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    folder = tmp_path_factory.mktemp("home")
    publish_transformer(folder / "transformer", model=NARROW_MODEL)
    publish_tokenizer(folder / "tokenizer")
    for family in ("dinov2", "clip"):
        publish_encoder(folder / family, family)
    documents, output = [curated_scene(place) for place in range(SCENES)], Output(str(folder / "captioned"))
    commit(folder / "captioned", "t2i/captioned", [output.publish("data/0.tar", tar_bytes(documents))])
    output.commit(read_manifest(output.uri).model_copy(update={"partition": "t2i-0000"}))
    return folder, {document.sample_id: caption_of(document) for document, _ in documents}


def held_out(ids, share):
    reasons = draw_fractions(np.array(list(ids), np.uint64), 0) < share
    return {one for one, reason in zip(ids, reasons, strict=True) if reason}


def make_spec(home, output, share=0.3, **metrics):
    folder, ids = home[0], list(home[1])
    held, packs = held_out(ids, share), folder / f"packs-{share}"
    catalogue = {
        "sample_id": pa.array([*ids, 7], pa.uint64()),
        "source": [
            *(f"tokens/t2i/t2i-0000|tiny/data/0.parquet#{format_id(one)}" for one in ids),
            "tokens/replay/tiny/data/0.parquet#7",
        ],
        "status": ["rejected" if one in held else "kept" for one in (*ids, 7)],
        "reason": pa.array(["held_out" if one in held else None for one in (*ids, 7)], pa.string()),
    }
    entry = Output(str(packs)).publish_table("data/catalogue-0.parquet", pa.table(catalogue))
    judges = {"encoder": str(folder / "dinov2"), "text_encoder": str(folder / "clip"), "encoder_size": 28}
    return JobSpec[MetricsSettings](
        asset="evaluation/sft/metrics",
        fingerprint="f",
        inputs={
            "training/sft": [str(folder / "transformer")],
            "tokenizer/decoder": [str(folder / "tokenizer")],
            "t2i/captioned": [str(folder / "captioned")],
            "packs/sft": [commit(packs, "packs/sft", [entry])],
        },
        output=str(output),
        settings=MetricsSettings(
            metrics=Metrics(**{"samples": LEAST, "threads": 1} | judges | metrics),
            sampling=Sampling(guidance=1),
            level=Level(schedule=[1, 2], cell=16),
            model=NARROW_MODEL,
            trained_on=["sft"],
            held_out=share,
        ),
    )


def measure(spec, report=None):
    return metrics_job.run(spec, report or SilentReporter()).metadata


def contents(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.fixture
def no_model(monkeypatch):
    """Replace what the model generates by a function of the real images whose captions are its prompts."""

    def replace_with(make):
        monkeypatch.setattr(image_sets, "_generate", lambda model, reals, **_: make(model.schedule, reals))

    return replace_with


def test_held_out_images_are_those_that_no_stage_saw(home, tmp_path):
    spec, ids = make_spec(home, tmp_path, samples=SCENES), list(home[1])
    split = read_split(spec, SilentReporter())
    assert {int(one.sample_id, 16) for one in split.held_out} == held_out(ids, 0.3)
    assert {int(one.sample_id, 16): one.caption for one in split.held_out + split.training} == home[1]
    assert split.trained == len(split.training)
    later = spec.model_copy(update={"settings": spec.settings.model_copy(update={"held_out": 0.15})})
    fewer = {int(one.sample_id, 16) for one in read_split(later, SilentReporter()).held_out}
    assert fewer == held_out(ids, 0.15) < held_out(ids, 0.3)


class KillAfter(SilentReporter):
    def __init__(self, unit):
        self.unit = unit

    def progress(self, done, total, unit):
        if self.unit in unit:
            raise KilledError


@pytest.mark.integration
def test_kills_and_a_judge_that_comes_later_give_the_same_bytes(home, tmp_path, hub):
    spec = make_spec(home, tmp_path / "late", text_encoder="some/clip", searched=20)
    for unit in ("generated", "judged"):
        with pytest.raises(KilledError):
            measure(spec, KillAfter(unit))
    without = measure(spec)
    (missing,) = without["missing"]
    assert without[UNAVAILABLE] == ["metrics.text_encoder"]
    assert "CLIP score and retrieval accuracy. metrics.text_encoder: some/clip" in missing
    assert missing in as_markdown(without)
    assert {"frechet_distance", "recall", "copy"} <= without["scores"]["held_out"].keys()

    hub.push("some/clip", home[0] / "clip")
    whole = measure(spec)
    assert whole == measure(spec.model_copy(update={"output": str(tmp_path / "at-once")}))
    assert contents(tmp_path / "late") == contents(tmp_path / "at-once")
    assert whole["missing"] == whole[UNAVAILABLE] == []
    assert {one["images"] for one in whole["scores"].values()} == {LEAST}
    assert {len(one) for one in whole["scores"].values()} == {9}
    assert f"Only 20 of {whole['trained']} training images" in as_markdown(whole)
    assert {Image.open(path).size for path in tmp_path.glob("late/data/*/*.png")} == {(32, 32)}


@pytest.mark.integration
def test_a_later_evaluation_embeds_only_its_own_images_and_gives_the_same_bytes(
    home, tmp_path, no_model, monkeypatch
):
    no_model(lambda schedule, reals: [one.load(schedule).rotate(90) for one in reals])
    seen, images = [], EncoderJudge.images
    monkeypatch.setattr(EncoderJudge, "images", lambda judge, some: seen.extend(some) or images(judge, some))

    def count_embedded(name, **metrics):
        seen.clear()
        spec = make_spec(home, tmp_path / name, text_encoder=None, **metrics)
        measure(spec.model_copy(update={"cache": str(tmp_path / "cache")}))
        return len(seen)

    first = count_embedded("first")
    assert count_embedded("second") == 2 * LEAST < first
    assert contents(tmp_path / "second") == contents(tmp_path / "first")
    assert count_embedded("other-size", encoder_size=42) == first
    for file in (tmp_path / "cache/embeddings").glob("*/*"):
        file.write_bytes(file.read_bytes()[:-1])
    assert count_embedded("damaged") == first


def test_a_model_that_copies_is_flagged_and_a_collapsed_one_recalls_nothing(home, tmp_path, no_model):
    def blurred(schedule, reals):
        return [one.load(schedule).resize((24, 24)).resize((32, 32)) for one in reals]

    no_model(blurred)
    copying = measure(make_spec(home, tmp_path / "copying", text_encoder=None))["scores"]
    assert copying["training"]["copy"] == 1
    assert max(copying[name]["copy"] for name in ("held_out", "real", "chance")) < 0.3
    rows = read_table(str(tmp_path / "copying/data/images.parquet")).to_pylist()
    assert all(row["pixel_nearest"] == row["sample_id"] for row in rows if row["set"] == "training")

    no_model(lambda _, reals: [Image.new("RGB", (32, 32), "white")] * len(reals))
    collapsed = measure(make_spec(home, tmp_path / "collapsed", text_encoder=None))["scores"]
    assert collapsed["held_out"]["recall"] == collapsed["held_out"]["copy"] == 0
    assert collapsed["real"]["recall"] > 0.5
    assert collapsed["held_out"]["frechet_distance"] > collapsed["real"]["frechet_distance"]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("change", "said", "with_distance"),
    [
        ({"share": 0}, "No image is held out", {"training", "chance"}),
        ({"share": 0.1}, "of held-out images. They need 8 images, not ", {"training", "chance"}),
        ({"samples": 1}, "They need 8 images. Raise metrics.samples", set()),
        ({"share": 0.95}, "They need 8 images in the training set, not ", set()),
    ],
)
def test_with_too_few_images_the_other_scores_still_come(
    home, tmp_path, no_model, change, said, with_distance
):
    no_model(lambda schedule, reals: [one.load(schedule) for one in reals])
    figures = measure(make_spec(home, tmp_path, **change))
    (missing,) = figures["missing"]
    assert said in missing
    assert not figures[UNAVAILABLE]
    assert {name for name, one in figures["scores"].items() if "frechet_distance" in one} == with_distance
    assert {"cosine", "picked", "copy"} <= figures["scores"]["training"].keys()


@pytest.mark.integration
def test_own_prompts_are_scored_and_a_wrong_judge_is_named(home, tmp_path, no_model):
    no_model(lambda schedule, reals: [one.load(schedule) for one in reals])
    own, prompts = tmp_path / "own", ["a bear", "A bear.", "very long " * 20]
    own.mkdir()
    Image.new("L", (50, 20), 90).save(own / "0.png")
    table = pa.table({"prompt": [*prompts, "earlier"], "step": [None, None, None, 4], "path": ["0.png"] * 4})
    Output(str(own)).publish_table("data/scores.parquet", table)
    spec = make_spec(home, tmp_path / "out", encoder=str(tmp_path / "missing.pth"))
    spec.inputs["evaluation/sft/fixed_prompts"] = [str(own)]
    figures = measure(spec)
    rows = [
        row for row in read_table(f"{spec.output}/data/images.parquet").to_pylist() if row["set"] == "own"
    ]
    assert [row["prompt"] for row in rows] == prompts
    assert rows[0]["cosine"] == pytest.approx(rows[1]["cosine"])
    assert figures["scores"]["own"]["cosine"] == pytest.approx(sum(row["cosine"] for row in rows) / 3)
    assert figures["scores"]["chance"]["picked"] == 1 / figures["among"]
    assert figures[UNAVAILABLE] == ["metrics.encoder"]
    assert "your-prompts" in Output(spec.output).pictures()
    with pytest.raises(UserError, match=r"metrics\.text_encoder: .* only images"):
        load_judge(str(home[0] / "dinov2"), setting="metrics.text_encoder")


def test_a_judges_embeddings_are_not_stored_if_they_are_not_finite(home, tmp_path, no_model, monkeypatch):
    no_model(lambda schedule, reals: [one.load(schedule) for one in reals])
    monkeypatch.setattr(EncoderJudge, "images", lambda _, images: torch.full((len(images), 4), torch.nan))
    with pytest.raises(UserError, match=r"metrics\.encoder.*not finite"):
        measure(make_spec(home, tmp_path, samples=2))
    assert list(tmp_path.rglob("pixels-*.safetensors"))
    assert not list(tmp_path.rglob("encoder-*.safetensors"))


def test_a_damaged_tar_is_named(home, tmp_path):
    spec = make_spec(home, tmp_path / "out")
    tar = Path(shutil.copytree(spec.inputs["t2i/captioned"][0], tmp_path / "captioned"), "data/0.tar")
    spec.inputs["t2i/captioned"] = [str(tmp_path / "captioned")]
    real = read_split(spec, SilentReporter()).training[0]
    real.load(schedule := image_sets.square_schedule(spec.settings))
    data = bytearray(tar.read_bytes())
    data[real.stored.offset + real.stored.bytes - 1] ^= 1  # The image still decodes.
    tar.write_bytes(data)
    with pytest.raises(UserError, match=r"0\.tar: the tar is damaged: .* has changed"):
        real.load(schedule)
    tar.write_bytes(tar.read_bytes()[:3000])
    with pytest.raises(UserError, match=r"0\.tar: the tar is damaged"):
        measure(spec)


@pytest.mark.parametrize("family", ["dinov2", "clip", "siglip", "naflex"])
def test_a_judge_sees_the_whole_image_in_any_mode_and_size(tmp_path, family):
    publish_encoder(tmp_path, family)
    grey = Image.linear_gradient("L").resize((200, 20))
    marked = grey.copy()
    marked.paste(255, (0, 0, 20, 20))  # outside every centre crop
    for size in (None, 60):
        judge = load_judge(str(tmp_path), size)
        found = judge.images([grey, grey.convert("RGBA"), grey.convert("P"), marked])
        torch.testing.assert_close(found[1:3], found[[0, 0]])
        assert not torch.allclose(found[0], found[3], atol=1e-3)
    assert judge.size == 56
    with pretend_cuda():
        on_gpu = load_judge(str(tmp_path), 60, "cuda").images([grey])
    assert on_gpu.device.type == "cpu"
    assert torch.cosine_similarity(on_gpu, found[:1]) > 0.99


def test_a_long_caption_keeps_its_end_token(home):
    """CLIP pools there; plain slicing drops it, and the score collapses."""
    fitting, longer, shorter = load_judge(str(home[0] / "clip")).texts(["x " * 14, "x " * 99, "x"])
    torch.testing.assert_close(fitting, longer)
    assert not torch.allclose(fitting, shorter, atol=1e-3)


def test_a_gpu_merges_the_work_units_that_are_left_into_one_batch(home, tmp_path, monkeypatch):
    monkeypatch.setattr(image_sets, "_BATCH", 2)

    def make(name):
        spec = make_spec(home, tmp_path / name, samples=6)
        spec = spec.model_copy(update={"inference": Inference(precision="fp32")})
        with generated_batches() as batches:
            sets, _ = image_sets.make_sets(spec, read_split(spec, SilentReporter()), SilentReporter())
        return batches, {name: [item.path for item in items] for name, items in sets.items()}

    on_cpu, paths = make("cpu")
    with pretend_gpu():
        assert (on_cpu, make("gpu")) == ([2] * 6, ([6, 6], paths))
        Output(str(tmp_path / "gpu")).forget_unit(f"{image_sets.TRAINING}-000002")
        assert make("gpu") == ([2], paths)
    assert max_difference(tmp_path / "cpu/data", tmp_path / "gpu/data") <= 1
