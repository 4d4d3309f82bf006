"""What a recipe for GPUs asks of Ray and DeepSpeed, and how batches look. None of it needs a GPU."""

from __future__ import annotations

import copy
import os
from itertools import pairwise
from typing import Any

import pyarrow.parquet as pq
import pytest
import torch
from tests.model.pretend_gpu import CUDA, pretend_gpu
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.train.training import assets
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.runtime.prefetch import load_ahead
from nextscale.jobs.common.training import precision
from nextscale.jobs.common.training.launching.workers import place_workers
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.optimizers.deepspeed_setup import import_deepspeed
from nextscale.jobs.common.training.optimizers.engine import zero_config
from nextscale.jobs.common.training.precision import how_to_compute
from nextscale.jobs.common.training.process_group import ALONE, World
from nextscale.jobs.common.training.reporting.publish import METRICS
from nextscale.jobs.train import run
from nextscale.jobs.train.loader import PackLoader, PackOrder
from nextscale.jobs.train.settings import HOW_IT_RUNS, Stage
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.pipelines.project import load_recipe
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

NAME = "pretrain_256"
WORKERS = 8
GPU = torch.device("cuda")


def stage(**changes: int) -> tuple[Stage, float | None]:
    """A stage for 8 GPUs, and the GPUs of each worker."""
    settings = {"workers": WORKERS, "packs_per_step": 4 * WORKERS} | changes
    overrides = [f"stages.{NAME}.{name}={value}" for name, value in settings.items()]
    recipe = load_recipe(ALL_FAMILIES, ["device=cuda", *overrides])
    (asset,) = assets(recipe, NAME)
    return recipe.stages[NAME], asset.resources.gpus


@pytest.mark.parametrize(("cores", "share"), [(64, 1.0), (4, 0.5)])
def test_each_worker_has_a_gpu_and_up_to_a_core(cores: int, share: float) -> None:
    settings, gpus = stage()
    scaling = place_workers(settings.workers, settings.workers, gpus, found=WORKERS).scaling(cores)
    assert (scaling.num_workers, scaling.use_gpu) == (WORKERS, True)
    assert scaling.resources_per_worker == {"CPU": share, "GPU": 1.0}
    assert scaling.placement_strategy == "PACK"  # on as few machines as possible


@pytest.mark.parametrize("zero_stage", [1, 2, 3])
def test_deepspeed_computes_in_bf16_and_adds_up_in_fp32(
    zero_stage: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As DeepSpeed itself reads its configuration."""
    monkeypatch.setenv("DS_ACCELERATOR", "cpu")  # it decides once for the whole process
    from deepspeed.runtime.config import DeepSpeedConfig

    settings, _ = stage(zero_stage=zero_stage)
    share = PackOrder(1000, settings.packs_per_step, settings.workers, seed=0).share
    config = DeepSpeedConfig(zero_config(settings.zero_stage, share, how_to_compute(GPU)[0], 7 * 10**9))
    assert config.zero_config.stage == zero_stage
    assert config.zero_config.overlap_comm == (zero_stage == 3)
    assert config.gradient_accumulation_steps == 4
    assert config.bfloat16_config.enabled
    assert config.grad_accum_dtype == "fp32"
    assert config.communication_data_type == torch.float32


@pytest.mark.parametrize("zero_stage", [1, 2, 3])
def test_fp32_weights_and_moments_can_be_in_the_memory_of_the_cpu(
    zero_stage: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Changing that restarts no training."""
    monkeypatch.setenv("DS_ACCELERATOR", "cpu")
    from deepspeed.runtime.config import DeepSpeedConfig

    for offload in (False, True):
        settings, _ = stage(zero_stage=zero_stage, offload_optimizer=offload)
        zero = DeepSpeedConfig(
            zero_config(zero_stage, 4, torch.bfloat16, 7 * 10**9, settings.offload_optimizer)
        ).zero_config
        assert (zero.offload_optimizer is not None) == offload
    assert (zero.offload_optimizer.device, zero.offload_optimizer.pin_memory) == ("cpu", True)
    assert "offload_optimizer" in HOW_IT_RUNS


@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_layers_are_compiled_on_gpus_alone(
    device: str, make_spec: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As the engine gets them, which would need a GPU to start. It is also told to offload."""

    def start_engine(model: NextScaleTransformer, *others: Any, **_: Any) -> None:
        raise InterruptedError(model.model.pieces is not None, others[-1])

    monkeypatch.setattr("nextscale.jobs.train.trainer.start_engine", start_engine)
    with pytest.raises(InterruptedError) as found:
        run.train(World(0, 1, torch.device(device), print), task_of(make_spec("run", offload_optimizer=True)))
    assert found.value.args == (device == "cuda", True)


def test_batches_have_few_lengths(packs_folder: str) -> None:
    """Every length compiles its own kernels."""
    dtype, multiple = how_to_compute(GPU)
    assert (dtype, multiple) == (torch.bfloat16, 1024)
    reader = PackReader([packs_folder])
    order = PackOrder(len(reader), packs_per_step=2, world=1, seed=0)
    config = TransformerConfig.preset(
        "tiny", text_vocabulary=8192, codebook_size=64, codebook_width=40, end_id=0
    )
    loader = PackLoader(reader, 0, config, 0.1, 0.0, multiple)
    batches = [batch for step in range(4) for batch in loader.batches(order.slots(step, 0))]
    assert {len(batch.packed.tokens_T) for batch in batches} == {1024}


@pytest.mark.integration
@pytest.mark.parametrize(("capability", "packs", "expected_waits"), [((8, 9), 1, 1), ((7, 5), 2, 1)])
def test_a_step_of_photos_seldom_waits_for_the_gpu_and_has_the_losses_of_a_cpu(
    capability: tuple[int, int],
    packs: int,
    expected_waits: int,
    make_spec: Any,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It waits once, for the gradient's norm and the losses together.

    The last step also saves the model.
    """
    sizes = "model.sizes={hidden: 32, layers: 1, heads: 1, kv_heads: 1, intermediate: 32}"
    model = read_recipe(str(SHIPPED / "photos.yaml"), [sizes, "model.passes=16"]).model
    settings = {"optimizer": "muon", "steps": 4, "checkpoint_every": 4, "packs_per_step": packs}
    specs, waits = [make_spec(name, model=model, **settings) for name in ("cpu", "gpu")], []
    monkeypatch.setattr("nextscale.jobs.train.trainer.spare_cores", lambda: 0)
    monkeypatch.setattr(precision, "PADDED_TO", 64)
    assert run.train(ALONE, task_of(specs[0])) is None
    with pretend_gpu(capability=capability) as gpu:
        world = World(0, 1, CUDA, lambda *_: waits.append(gpu.waits.copy()))
        assert run.train(world, task_of(specs[1])) is None
    for before, after in pairwise(waits[:3]):
        assert (after - before).total() == expected_waits, after - before
    expected, found = (pq.read_table(f"{spec.output}/{METRICS}")["loss"].to_pylist() for spec in specs)
    assert found == pytest.approx(expected, rel=0.01)
    assert found != expected


@pytest.mark.integration
@pytest.mark.parametrize("workers", [1, 0])
def test_a_loader_process_delivers_tensors_in_pinned_memory(workers: int, monkeypatch) -> None:
    """Without a loader process nothing is pinned, which is the negative control."""
    pinned = []
    monkeypatch.setattr(
        torch.Tensor, "pin_memory", lambda tensor: pinned.append(tensor.clone()) or pinned[-1]
    )
    for name in ("cuda.is_available", "accelerator.is_available"):
        monkeypatch.setattr(f"torch.{name}", lambda: True)
    for name in ("current_device_index", "set_device_index"):
        monkeypatch.setattr(f"torch.accelerator.{name}", lambda *_: 0)
    monkeypatch.setattr("torch.accelerator.current_accelerator", lambda *_, **__: GPU)
    (values,) = load_ahead(copy.copy, [torch.ones(3)], workers)
    assert any(values is one for one in pinned) == bool(workers)


@pytest.mark.parametrize(
    ("device", "expected"), [(torch.device("cuda", 2), "2"), (torch.device("cpu"), "10")]
)
def test_deepspeed_gets_the_index_of_the_workers_gpu_as_its_local_rank(device, expected, monkeypatch) -> None:
    """Ray lists GPU 10 before GPU 2, so the worker with that GPU has the local rank 10 and the index 2."""
    monkeypatch.setenv("DS_ACCELERATOR", "cpu")
    monkeypatch.setenv("LOCAL_RANK", "10")
    import_deepspeed(device)
    assert os.environ["LOCAL_RANK"] == expected
