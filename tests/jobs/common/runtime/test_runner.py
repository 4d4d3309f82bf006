"""Networks over records follow the recipe's device, batch size and precision, and survive full memory."""

import json
import threading
from collections import defaultdict
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from curate.t2i.hostile import photo
from curate.t2i.published import CLIP_WIDTH, publish_clip
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image
from tests.jobs.tokenize.extract.curated import of_family
from tests.model.pretend_cuda import pretend_cuda
from tests.model.pretend_gpu import pretend_gpu
from tests.waiting import wait_until
from tiny_encoders import publish_encoder
from torch import nn
from torch.nn.modules.module import register_module_forward_hook

from nextscale.assets.graph import job_assets
from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError, is_out_of_memory
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.notices import Notice
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.benchmarks.scorers import _ask_detector
from nextscale.jobs.common.encoders.encoder import load_encoder
from nextscale.jobs.common.encoders.memory import _vision_bytes
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.runtime import units
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Network, Runner
from nextscale.jobs.common.runtime.decoding import LazyImage
from nextscale.jobs.common.runtime.ray_units import _fit_workers_to_memory
from nextscale.jobs.common.runtime.unit_worker import StageActor, run_unit
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.curate.pictures import embed
from nextscale.jobs.curate.pictures.aesthetic import AestheticPredictor, LaionScorer
from nextscale.jobs.curate.pictures.embedders import OpenClip
from nextscale.jobs.curate.pictures.settings import (
    Embedding,
    EmbedSettings,
    LaionAesthetic,
    ScoreSettings,
    TransformersEmbedder,
)
from nextscale.jobs.curate.t2i import score as scoring
from nextscale.jobs.curate.understanding import read
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.ingest.sources.shards import publish_shards
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rewards import open_judge, score
from nextscale.jobs.reinforce.settings import ClipReward, ObjectsReward, Reinforcement, _gpus_of_rewards
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth
from nextscale.jobs.tokenize.extract.codes import PictureEncoder
from nextscale.jobs.tokenize.extract.encode import Encoder
from nextscale.model.scales import table14
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig, quantizer
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

IMAGES = [photo(seed, 48, 40) for seed in range(4)]
MOUSE = Prompt("a mouse", Truth(tag="", include=(Clause(kind="mouse"),)))
GIB = 1 << 30


def gpu(**settings):
    return Runner("cuda", Inference(**settings))


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """By name: what loads a model for a runner, and returns its numbers for the images."""
    from transformers import YolosConfig, YolosForObjectDetection, YolosImageProcessor

    folder = tmp_path_factory.mktemp("models")
    clip = publish_clip(folder / "clip")
    publish_encoder(folder / "siglip", "siglip")
    torch.save(AestheticPredictor(CLIP_WIDTH).state_dict(), folder / "laion.pth")
    laion = LaionAesthetic(weights=str(folder / "laion.pth"), clip=clip)
    sizes = {"hidden_size": 12, "num_hidden_layers": 1, "intermediate_size": 8, "num_detection_tokens": 1}
    detector = YolosForObjectDetection(YolosConfig(**sizes, image_size=[32, 32], id2label={0: "mouse"}))
    detector.class_labels_classifier.layers[-1].bias.data[0] = 9
    detector.save_pretrained(folder / "detector")
    YolosImageProcessor(size={"height": 32, "width": 32}).save_pretrained(folder / "detector")

    def judged(reward, runner):
        scores = score(open_judge("own", reward, SourceText(), runner), MOUSE, IMAGES)
        return [[one.value, *np.ravel(one.boxes)] for one in scores]

    return {
        "folder": folder,
        "transformers": lambda runner: PublishedEncoder(folder / "siglip", runner).images(IMAGES),
        "open_clip": lambda runner: OpenClip(clip, "", runner).images(IMAGES),
        "own encoder": lambda runner: load_encoder("builtin/semantic", runner=runner).images(IMAGES),
        "aesthetic": lambda runner: LaionScorer(laion, runner).ratings(IMAGES),
        "clip reward": partial(judged, ClipReward(model=clip)),
        "detector": partial(judged, ObjectsReward(detector=str(folder / "detector"), colours=None)),
    }


@contextmanager
def watched(room=None):
    """Device, type and batch size of the first layer's outputs; more than `room` records do not fit."""
    seen = defaultdict(list)

    def hook(module, _inputs, output):
        if isinstance(module, nn.Conv2d | nn.Linear) and (not seen or module in seen):
            if room is not None and len(output) > room:
                raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 426.00 MiB")
            seen[module].append((output.device.type, output.dtype, len(output)))
            calls.append(seen[module][-1])

    calls = []
    with register_module_forward_hook(hook):
        yield calls


@pytest.mark.integration
@pytest.mark.parametrize(
    "name", ["transformers", "open_clip", "own encoder", "aesthetic", "clip reward", "detector"]
)
def test_a_gpu_gets_batches_in_bf16_and_gives_what_a_cpu_does(models, name):
    with watched() as calls:
        expected = models[name](ON_CPU)
    assert {call[:2] for call in calls} == {("cpu", torch.float32)}
    with pretend_cuda(), watched() as calls:
        found = models[name](gpu(batch_size=3))
    assert calls == [("cuda", torch.bfloat16, 3), ("cuda", torch.bfloat16, 1)]
    np.testing.assert_allclose(found, expected, atol=0.03)


@pytest.mark.integration
@pytest.mark.parametrize("name", ["transformers", "open_clip", "own encoder"])
@pytest.mark.parametrize(
    ("gib", "settings", "sizes"),
    [
        (24, {}, [64, 2]),
        (40, {}, [66]),
        (40, {"gpus_per_worker": 0.5}, [64, 2]),
        (40, {"batch_size": 40}, [40, 26]),
    ],
)
def test_an_encoders_batches_follow_the_card(models, monkeypatch, name, gib, settings, sizes):
    monkeypatch.setitem(globals(), "IMAGES", IMAGES[:2] * 33)
    with pretend_gpu(memory=gib * GIB), watched() as calls:
        models[name](gpu(**settings))
    assert [size for *_, size in calls] == sizes


@pytest.mark.integration
def test_an_encoder_waits_for_the_gpu_only_once_for_all_batches(models):
    with pretend_gpu() as card:
        encoder = PublishedEncoder(models["folder"] / "siglip", gpu(batch_size=1))
        card.waits.clear()
        encoder.images(IMAGES)
    assert card.waits.total() == 1


def test_a_benchmark_asks_its_detector_in_the_same_batches_after_a_kill(models):
    def query(number, kind):
        text = json.dumps({"tag": "", "include": [{"class": kind}]})
        return SimpleNamespace(
            key=str(number), question=SimpleNamespace(text=text), images=lambda: IMAGES[:1]
        )

    queries, answers = [query(*one) for one in enumerate(["zebra", *["mouse"] * 4])], {}
    reward = ObjectsReward(detector=str(models["folder"] / "detector"), colours=None)
    spec = SimpleNamespace(resources=Resources(), inference=Inference(batch_size=2))
    with watched() as calls:
        _ask_detector(
            reward, spec, queries, queries[::4], lambda one, said, _: answers.update({one.key: said})
        )
    assert [size for *_, size in calls] == [2]
    assert list(answers) == ["0", "3", "4"]
    assert answers["0"].problem == "unknown_to_detector"
    assert json.loads(answers["4"].text)["correct"]


def test_weights_that_stay_on_the_cpu_would_be_noticed():
    layer = nn.Linear(1, 1)
    with pretend_cuda(), pytest.raises(RuntimeError, match="same device"):
        list(gpu().over([torch.ones(1)], Network(lambda batch: layer(torch.stack(batch).cuda()))))


def test_precision_follows_the_recipe_and_the_card(monkeypatch):
    with pretend_cuda(), monkeypatch.context() as patch:
        assert [gpu(precision=one).in_bf16 for one in ("auto", "bf16", "fp32")] == [True, True, False]
        patch.setattr(torch.cuda, "get_device_capability", lambda _device: (7, 5))
        assert not gpu().in_bf16
        assert Runner("cuda", Inference(precision="bf16")).choose_dtype() == torch.float32
        with pytest.raises(UserError, match=r"inference\.precision: this GPU has no bf16"):
            _ = gpu(precision="bf16").in_bf16


@pytest.mark.integration
def test_a_tower_is_loaded_only_once_it_is_used(models):
    folder = models["folder"]
    clip, siglip = OpenClip(f"local-dir:{folder}/clip", ""), PublishedEncoder(folder / "siglip")
    weights = clip._towers._model.named_parameters
    assert all(one.is_meta != name.startswith("visual.") for name, one in weights())
    loaded = sum(one.nbytes for _, one in weights() if not one.is_meta)
    assert _vision_bytes(f"local-dir:{folder}/clip") == pytest.approx(loaded, rel=0.4)
    clip.texts(["a cat"])
    assert not any(one.is_meta for _, one in weights())
    assert [model.text_model for model in siglip._models.values()] == [None]
    words = PublishedEncoder(folder / "siglip", tower="text")
    torch.testing.assert_close(words.texts(["a"]), siglip.texts(["a"]))
    assert [model.vision_model for model in words._models.values()] == [None]


def test_the_next_images_are_decoded_once_and_while_the_networks_run():
    decoded, third = [], threading.Event()

    def load(number):
        decoded.append(number)
        if number == 2:
            third.set()
        return Image.new("L", (1, 1), number)

    def forward(batch):
        # Without prefetching, the third image would wait for this call.
        wait_until(third.is_set, "the third image to be decoded")
        return batch

    networks = [Network(forward, lambda image: image.getpixel((0, 0)), cpu_batch=size) for size in (1, 2)]
    found = ON_CPU.over_images((LazyImage(partial(load, number)) for number in range(7)), *networks)
    assert found == [decoded, decoded] == [list(range(7))] * 2


# Memory ------------------------------------------------------------------------------------------


@given(st.integers(0, 200), st.integers(1, 80))
def test_a_full_gpu_halves_its_batches_once_and_loses_nothing(count, room):
    failed = []

    def forward(batch):
        if len(batch) > room:
            failed.append(len(batch))
            raise RuntimeError("CUDA error: out of memory")
        return batch

    assert list(gpu(precision="fp32").over(range(count), Network(forward))) == list(range(count))
    assert len(failed) == len(set(failed)) <= 6


def test_each_smaller_batch_is_announced_once_also_from_a_worker(tmp_path, monkeypatch):
    def forward(batch):
        if len(batch) > 2:
            raise RuntimeError("CUDA error: out of memory")
        return batch

    def work(unit):
        list(gpu(precision="fp32").over(range(8), Network(forward)))
        return Receipt(unit=unit.name, files=(), counts=Counts())

    def in_this_process(output, pending, *_):
        yield from ((unit, run_unit(unit, output, work)) for unit in pending)

    monkeypatch.setattr(units, "_outcomes", in_this_process)
    monkeypatch.setattr(report := SilentReporter(), "log", (lines := []).append)
    units.run_units(
        Output(str(tmp_path)), [units.Unit(name, None) for name in "ab"], work, report, Resources()
    )
    assert lines == [f"a batch of {size} does not fit in GPU memory; trying {size // 2}" for size in (8, 4)]
    with pytest.warns(Notice, match="does not fit in GPU memory"):
        work(units.Unit("outside", None))


def test_a_judge_without_memory_ends_the_training_instead_of_giving_no_score(models):
    with pretend_cuda(), watched(room=0), pytest.raises(OutOfMemoryError, match="gpus_per_worker"):
        models["detector"](gpu(gpus_per_worker=0.5))


def test_a_cpu_keeps_its_batches_and_names_the_setting():
    greedy = Network(lambda batch: torch.empty(1 << 60, dtype=torch.uint8) if len(batch) > 2 else batch)
    with pytest.raises(OutOfMemoryError, match=r"^inference\.batch_size: .* of 4\. Set it to 2"):
        list(Runner("cpu", Inference(batch_size=4)).over(range(5), greedy))
    assert list(Runner("cpu", Inference(batch_size=2)).over(range(5), greedy)) == list(range(5))


@pytest.mark.parametrize(
    ("words", "is_memory"),
    [
        ("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`", True),
        ("BFCArena::AllocateRawInternal Failed to allocate memory for requested buffer of size 9", True),
        ("error: (-4:Insufficient memory) Failed to allocate 1073741824 bytes", True),
        ("CUDA error: an illegal memory access was encountered", False),
        ("no such file: out of memory.png", False),
    ],
)
def test_each_library_says_it_in_its_own_words(words, is_memory):
    wrapped = ValueError("cannot load")
    wrapped.__cause__ = RuntimeError(words)
    assert is_out_of_memory(wrapped) == is_memory


def test_no_machine_gets_more_workers_than_it_can_hold():
    pod, head = {"CPU": 8, "memory": 22 * GIB}, {"memory": 99 * GIB}
    assert _fit_workers_to_memory([pod, head], 5 * GIB) == (0.5, 5 * GIB)
    assert _fit_workers_to_memory([pod], GIB) == (1, GIB)
    assert _fit_workers_to_memory([pod], 50 * GIB) == (1 / 8, 22 * GIB)
    assert _fit_workers_to_memory([head], GIB) == (1, 0)


# Extraction --------------------------------------------------------------------------------------


def extracted(runner):
    tokenizer = ImageTokenizer(TokenizerConfig.preset("tiny")).eval()
    images = PictureEncoder(tokenizer, Correction(top_k=8), runner.device, lambda _: 4, runner)
    encoder = Encoder(load_text_tokenizer(), "shifted", images, table14(2), "level")
    return encoder.encode([of_family("t2i", number) for number in range(3)])


@pytest.mark.integration
def test_extraction_encodes_in_bf16_quantises_in_fp32_and_halves_its_batches(monkeypatch):
    nearest_codes, searched = quantizer.nearest_codes, set()

    def noting(vectors, *rest):
        searched.add((vectors.device.type, vectors.dtype, torch.is_autocast_enabled("cuda")))
        return nearest_codes(vectors, *rest)

    monkeypatch.setattr(quantizer, "nearest_codes", noting)
    with pretend_cuda(), watched(room=2) as calls:
        piece = extracted(gpu())
    assert (len(piece.rows), piece.refused) == (3, [])
    assert set(calls) == {("cuda", torch.bfloat16, 2)}
    assert searched == {("cuda", torch.float32, False)}


# The recipe --------------------------------------------------------------------------------------


@pytest.mark.integration
def test_the_section_decides_resources_and_no_fingerprint():
    def assets(*overrides):
        recipe = read_recipe(str(SHIPPED / "paper-7b.yaml"), list(overrides))
        found = {one.key: one for one in job_assets(recipe)}
        return found["t2i/embedded"].resources, [one.code_version(recipe) for one in found.values()]

    usual, versions = assets()
    assert usual == Resources(gpus=1)
    changed = "inference={batch_size: 8, precision: fp32, gpus_per_worker: 0.5, workers: 3}"
    assert assets(changed) == (Resources(gpus=0.5, workers=3), versions)
    assert assets("inference.device=cpu") == (Resources(), versions)


def test_reward_actors_share_only_the_gpus_that_are_left():
    rewards = {"clip": {"kind": "clip"}, "objects": {"kind": "objects"}, "claims": {"kind": "scenes"}}
    sizes = {"workers": 2, "rollout_actors": 4, "reward_actors": 2}
    section = Reinforcement(level="a", steps=1, learning_rate=1, rewards=rewards, **sizes)
    shares = [list(_gpus_of_rewards(section, Inference(), gpus).values()) for gpus in (6, 7, 8, 64)]
    assert shares == [[0, 0, 0], [0.25, 0.25, 0], [0.5, 0.5, 0], [1, 1, 0]]
    assert not any(_gpus_of_rewards(section, Inference(device="cpu"), 64).values())


class Log(list):
    log = list.append


@pytest.mark.parametrize("providers", [["CPUExecutionProvider"], ["CUDAExecutionProvider"]])
def test_ocr_reserves_a_gpu_only_if_onnxruntime_can_use_it(providers, monkeypatch):
    monkeypatch.setattr("onnxruntime.get_available_providers", lambda: providers)
    given = {"asset": "a", "fingerprint": "f", "output": "o", "settings": read.ReadTextSettings()}
    log, is_able = Log(), "CUDA" in providers[0]
    assert read._resources(JobSpec(**given, inference=Inference(device="cuda")), log).gpus == is_able
    assert read._resources(JobSpec(**given, inference=Inference(device="cpu")), log).gpus == 0
    assert len(log) == (not is_able)


@pytest.mark.chaos
def test_ocr_does_not_fall_back_to_the_cpu_silently(monkeypatch):
    monkeypatch.setattr(read, "_can_use_gpu", lambda: True)
    with pytest.raises(UserError, match="cannot start CUDA"):
        read.Recogniser(on_gpu=True)


@pytest.mark.integration
def test_a_stage_that_ran_out_of_memory_resumes_with_smaller_batches(models, tmp_path, monkeypatch):
    def in_this_process(output, pending, work, _resources, arguments, *_):
        for unit in pending:
            is_class = isinstance(work, type)
            yield (
                unit,
                StageActor().do(unit, (output, work, arguments))
                if is_class
                else run_unit(unit, output, work),
            )

    monkeypatch.setattr(units, "_outcomes", in_this_process)
    (tmp_path / "images").mkdir()
    for number in range(6):
        photo(number, 48, 40).save(tmp_path / f"images/{number}.png")
    source, folder = FolderSource(uri=str(tmp_path / "images"), shard_records=3), models["folder"]
    common, clip = {"source": source, "max_pixels": 10**7}, f"local-dir:{folder}/clip"
    laion = LaionAesthetic(weights=str(folder / "laion.pth"), clip=clip)
    embedding = Embedding(encoder=TransformersEmbedder(model=str(folder / "siglip")), aesthetic=laion)
    publish_shards(Output(str(tmp_path / "raw")), list_shards("t2i", source))

    def run(job, name, before, settings, **more):
        places = {
            "inputs": {before: [str(tmp_path / before.partition("/")[0])]},
            "output": str(tmp_path / name),
        }
        spec = JobSpec(asset=f"t2i/{name}", fingerprint="f", settings=settings, **places, **more)
        return job.run(spec, SilentReporter())

    run(scoring, "scored", "raw/t2i", ScoreSettings(**common, max_bytes=10**7))
    embedded = partial(run, embed, "embedded", "scored", EmbedSettings(**common, embedding=embedding))

    def full_after_one_unit(module, *_):
        if isinstance(module, nn.Conv2d) and any((tmp_path / "embedded").glob("units/*")):
            torch.empty(1 << 60, dtype=torch.uint8)

    with (
        register_module_forward_hook(full_after_one_unit),
        pytest.raises(OutOfMemoryError, match="Set it to 1"),
    ):
        embedded(inference=Inference(batch_size=3))
    assert len(Output(str(tmp_path / "embedded")).receipts()) == 1
    with pretend_cuda(), watched() as calls:
        manifest = embedded(inference=Inference(batch_size=1), resources=Resources(gpus=1))
    assert calls == [("cuda", torch.bfloat16, 1)] * 3
    assert (manifest.counts.kept, manifest.counts.errored) == (6, 0)
