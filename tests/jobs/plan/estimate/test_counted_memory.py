"""Memory that is counted on fake tensors against real ones: the peak of torch's allocator on a CPU."""

from __future__ import annotations

import copy
import gc
import runpy
from dataclasses import fields, replace
from itertools import accumulate
from typing import get_args
from unittest.mock import patch

import numpy as np
import pytest
import torch
import torch.distributed as dist
from tests.model.tokenizer import var_reference
from tests.platforms import require_cuda_build

from nextscale.jobs.common.training.optimizers.deepspeed_setup import import_deepspeed
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.plan.estimate import activations
from nextscale.jobs.plan.estimate.activations import Learner, tokenizer_inference_bytes, transformer_step
from nextscale.jobs.plan.estimate.gpu_cards import H100, Hardware
from nextscale.jobs.plan.estimate.inference_loads import image_generation_bytes
from nextscale.jobs.plan.estimate.loads import Setup
from nextscale.jobs.plan.estimate.network_sizes import shapes_of, tokenizer_shapes
from nextscale.jobs.plan.estimate.training_memory import (
    TokenizerTraining,
    TransformerTraining,
    count_transformer_parameters,
)
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.jobs.tokenize.tokenizer.gradient import GradientAccumulator
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level
from nextscale.model.memory import GIB
from nextscale.model.scales import nearest, table14
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.detect_format import convert
from nextscale.model.tokenizer.gradient_checkpointing import checkpoint_blocks
from nextscale.model.tokenizer.losses import DiscriminatorLoss, LossWeights, PatchDiscriminator, TokenizerLoss
from nextscale.model.transformer.config import ExtraInput, TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

(SCHEDULE,) = Level(schedule=[1, 2, 4], cell=16).schedules()
SIZES = {"text_vocabulary": 128, "codebook_size": 64, "codebook_width": 8, "end_id": 0}
TRANSFORMER = TransformerConfig(hidden=64, layers=4, heads=2, kv_heads=1, intermediate=256, **SIZES)
TOKENIZER = replace(
    TokenizerConfig.preset("tiny"), encoder_channels=16, decoder_channels=16, multipliers=(1, 1, 2, 2, 2)
)


def real_peak(work):
    """Return the peak memory of `work` in bytes, including the work space inside of operations.

    The profiler misses memory that another thread frees, and gloo's thread sometimes holds the last reference
    to a buffer. Collectives change nothing in a group of one process, so they are skipped.
    """

    def skip(*_args, **_kwargs):  # A mock would keep its arguments alive.
        assert dist.get_world_size() == 1

    # Tensors of earlier tests would be subtracted from the peak if they were freed during `work`.
    gc.collect()
    with (
        patch.multiple(dist, all_reduce=skip, broadcast=skip),
        torch.profiler.profile(activities=[torch.profiler.ProfilerActivity.CPU], profile_memory=True) as seen,
    ):
        work()
    events = seen.profiler.kineto_results.events()
    collectives = {event.name() for event in events if event.name().startswith("c10d::")}
    assert not collectives, "These collectives must be skipped too, or the peak depends on thread timing."
    changes = [event for event in events if event.name() == "[memory]"]
    return max(accumulate(event.nbytes() for event in sorted(changes, key=lambda event: event.start_ns())))


def test_garbage_from_an_earlier_measurement_does_not_lower_the_real_peak():
    kept = []
    real_peak(lambda: kept.append(torch.empty(1000)))
    kept.append(kept)  # Only the garbage collector frees a reference cycle.
    kept = None
    assert real_peak(lambda: (gc.collect(), torch.empty(3000))) == 4 * 3000


def train_transformer(training):
    how = training.learner
    model = NextScaleTransformer(how.config).requires_grad_(not how.frozen)
    for weight in model.new_parameters().values():
        weight.requires_grad_(how.images_learn)
    if how.rank:
        model.add_lora(how.rank, how.rank, how.targets, seed=0)
    model.model.set_checkpointing(training.checkpointing)
    codes = np.zeros(SCHEDULE.tokens, np.int64)
    batch = pack(
        [[TextPart([1] * 9), ImagePart(SCHEDULE, codes, codes)]] * (training.positions // 32), how.config
    )
    engine = start_engine(
        model, ALONE, training.zero_stage, 0.0, 2, training.dtype, optimizer=training.optimizer
    )
    engine.update([batch], 1.0, 1e-3)  # the first step makes the moments
    engine.update([batch, batch], 1.0, 1e-3)


@pytest.mark.integration
@pytest.mark.parametrize(
    "how",
    [
        {},
        {"checkpointing": True},
        {"frozen": True},
        {"frozen": True, "images_learn": False, "rank": 8},
        {"frozen": True, "rank": 8, "targets": ("attention",), "checkpointing": True},
        {"optimizer": "muon", "positions": 64},
        {"optimizer": "muon", "dtype": torch.bfloat16},
        {"optimizer": "muon", "dtype": torch.bfloat16, "frozen": True, "images_learn": False, "rank": 8},
        {"config": replace(TRANSFORMER, experts=8, active_experts=2)},
        {"config": replace(TRANSFORMER, text_vocabulary=4096, tie_embeddings=True, layers=1, qk_norm=True)},
    ],
    ids=lambda how: "-".join(how) or "plain",
)
def test_the_transformers_training(how):
    how = {"config": TRANSFORMER, "positions": 256, "dtype": torch.float32} | how
    learner = Learner(**{field.name: how.pop(field.name) for field in fields(Learner) if field.name in how})
    training = TransformerTraining(learner, zero_stage=None, compiled=False, **how)
    assert training.peak / real_peak(lambda: train_transformer(training)) == pytest.approx(1, abs=0.1)


@pytest.mark.integration
@pytest.mark.parametrize(("zero_stage", "positions"), [(1, 32), (1, 256), (2, 256)])
@pytest.mark.parametrize("dtype", [torch.float32, torch.float16])
def test_deepspeed_as_on_a_t4(zero_stage, positions, dtype, monkeypatch):
    monkeypatch.setattr("nextscale.model.transformer.model.pack_attention", BucketedAttention)
    for module in ("common.training.optimizers.engine", "plan.estimate.training_memory"):
        monkeypatch.setattr(f"nextscale.jobs.{module}.MOST_IN_LONE_BUCKET", 1000)
    monkeypatch.setattr(activations, "_DOCUMENT_POSITIONS", 32)
    # DeepSpeed refuses fp16 on a CPU that only emulates it.
    accelerator = type(import_deepspeed(ALONE.device).get_accelerator())
    monkeypatch.setattr(accelerator, "is_fp16_supported", lambda _: True)
    if not dist.is_initialized():  # DeepSpeed keeps the group for the life of the process.
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    training = TransformerTraining(
        Learner(TRANSFORMER), positions, zero_stage=zero_stage, compiled=False, dtype=dtype, bucketed=True
    )
    assert training.peak / real_peak(lambda: train_transformer(training)) == pytest.approx(1, abs=0.1)


@pytest.mark.integration
def test_a_step_with_checkpointing_is_not_mistaken_for_one_without():
    plain = TransformerTraining(
        Learner(TRANSFORMER), 256, zero_stage=None, compiled=False, dtype=torch.float32
    )
    assert plain.peak / real_peak(lambda: train_transformer(replace(plain, checkpointing=True))) > 1.2


@pytest.mark.integration
def test_a_model_with_every_option_is_counted():
    options = {"prefix_scales": 2, "prefix_rank": 4, "separate_heads": True, "residual_convolutions": 2}
    config = replace(TRANSFORMER, extra_inputs=get_args(ExtraInput), begin_id=1, passes=2, **options)
    step, plain = (
        transformer_step(Learner(one), 256, False, torch.bfloat16, True) for one in (config, TRANSFORMER)
    )
    assert step > 1.5 * plain  # the adapter needs a second pass
    assert (
        activations.generation_bytes(config, SCHEDULE, 2)
        >= activations.generation_bytes(TRANSFORMER, SCHEDULE, 2)
        > 0
    )


def train_tokenizer(how, share, at_once):
    tokenizer = ImageTokenizer(how.config)
    teacher = None if how.decoder_alone else copy.deepcopy(tokenizer.semantic_encoder)
    losses = TokenizerLoss(tokenizer, LossWeights(), teacher, decoder_alone=how.decoder_alone)
    if how.checkpointing:
        checkpoint_blocks(tokenizer)
    judge = PatchDiscriminator() if how.judged else None
    learning = [w for part in (tokenizer, judge) if part for w in part.parameters() if w.requires_grad]
    for weight in learning:
        weight.grad = torch.zeros_like(weight)
    optimizer = torch.optim.Adam(learning, fused=True)
    optimizer.step()  # which makes the moments
    images = torch.rand(share, 3, SCHEDULE.height, SCHEDULE.width)
    _, decoded = GradientAccumulator(losses, 0.5).compute(images, SCHEDULE, torch.Generator, judge, at_once)
    if judge:
        DiscriminatorLoss(judge)(images, decoded).backward()


@pytest.mark.integration
@pytest.mark.parametrize(
    ("how", "share", "at_once"),
    [
        ({}, 4, 2),
        ({"checkpointing": True}, 4, 4),
        ({"decoder_alone": True}, 4, 4),
        pytest.param({"judged": True}, 8, 8, marks=pytest.mark.chaos),
        pytest.param({"judged": True}, 12, 1, marks=pytest.mark.chaos),
        (
            {
                "config": replace(
                    TOKENIZER, stem=16, multipliers=(1,), vision_intermediate=1024, vision_layers=4
                )
            },
            32,
            32,
        ),
    ],
)
def test_the_tokenizers_training(how, share, at_once):
    training = TokenizerTraining(**{"config": TOKENIZER, "autocast": False} | how)
    found = real_peak(lambda: train_tokenizer(training, share, at_once))
    assert training.peak(SCHEDULE, share, at_once) / found == pytest.approx(1, abs=0.1)


def test_encoding_and_decoding():
    images, codes = (
        (8, 3, SCHEDULE.height, SCHEDULE.width),
        torch.zeros(8, SCHEDULE.tokens, dtype=torch.int64),
    )
    encoding = real_peak(lambda: ImageTokenizer(TOKENIZER).encode(torch.rand(images), SCHEDULE))
    decoding = real_peak(lambda: ImageTokenizer(TOKENIZER).decode(codes, SCHEDULE))
    assert tokenizer_inference_bytes("encode", TOKENIZER, SCHEDULE, 8) / encoding == pytest.approx(1, abs=0.1)
    assert tokenizer_inference_bytes("decode", TOKENIZER, SCHEDULE, 8) / decoding == pytest.approx(1, abs=0.1)


def test_one_layer_stands_for_all():
    config = replace(TRANSFORMER, prefix_scales=2, prefix_rank=4)
    with torch.device("meta"):
        whole = sum(weight.numel() for weight in NextScaleTransformer(config).parameters())
    assert count_transformer_parameters(Learner(config)).whole == whole


@pytest.mark.chaos
@pytest.mark.parametrize("images", [1, 4])
def test_generation_against_the_generator_on_fake_cuda(images):
    require_cuda_build()
    counted = runpy.run_module("bench.generation.generate_memory")["gibibytes"](images)
    recipe = read_recipe(str(SHIPPED / "paper-7b.yaml"), ["tokenizer.semantic.pretrained=null"])
    setup, schedule = Setup(recipe, Hardware(H100, 1)), nearest(table14(18), 1, 1)
    weights = 2 * count_transformer_parameters(Learner(setup.transformer)).whole
    planned = (weights + image_generation_bytes(setup, schedule, Sampling(), images)) / GIB
    assert planned == pytest.approx(counted["peak"], rel=0.05)


@pytest.mark.parametrize(("name", "billions"), [("one-gpu", 0.494), ("one-node", 1.544), ("paper-7b", 7.616)])
def test_known_backbones_have_their_published_sizes(name, billions):
    weights = count_transformer_parameters(
        Learner(shapes_of(read_recipe(str(list_shipped_files()[name]))), frozen=True)
    )
    assert (weights.whole - weights.learning) / 1e9 == pytest.approx(billions, abs=0.001)


def test_the_known_tokenizer_is_what_an_import_of_its_file_finds():
    shapes = var_reference.shapes((160, 160, 320, 320, 640), 2, 4096, 32)
    found = convert({name: torch.empty(shape, device="meta") for name, shape in shapes.items()})
    assert tokenizer_shapes(read_recipe(str(SHIPPED / "one-gpu.yaml"))) == found.config
