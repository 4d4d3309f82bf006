"""As on a GPU, DeepSpeed updates a policy in half precision, and the published weights stay in fp32."""

from __future__ import annotations

import pytest
import torch
import torch.distributed as dist

from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.optimizers.deepspeed_setup import import_deepspeed
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.reinforce import run
from nextscale.model.tokenizer import ImageTokenizer


@pytest.mark.chaos
@pytest.mark.parametrize("adapter_rank", [0, 2])
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_the_fp32_weights_keep_their_precision(adapter_rank, dtype, reinforce, models, tmp_path, monkeypatch):
    loaded = set()

    def with_deepspeed(model, world, _zero_stage, *arguments, **options):
        loaded.update(parameter.dtype for parameter in model.parameters())
        return start_engine(model, world, 1, *arguments, **options)

    if not dist.is_initialized():
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)
    monkeypatch.setattr(run, "choose_training_dtype", lambda *_: dtype)
    # DeepSpeed refuses fp16 on a CPU that only emulates it.
    accelerator = type(import_deepspeed(torch.device("cpu")).get_accelerator())
    monkeypatch.setattr(accelerator, "is_fp16_supported", lambda _: True)
    monkeypatch.setattr(run, "start_engine", with_deepspeed)
    reinforce(steps=1, learning_rate=1e-6, adapter_rank=adapter_rank, kl_weight=0.1)
    before, after = (load_transformer(where).state_dict() for where in (models[0], str(tmp_path / "out")))
    moved = max(float((after[name] - weight).abs().max()) for name, weight in before.items())
    assert loaded == {dtype}
    assert moved == 0 if adapter_rank else 0 < moved < 2e-6
    assert max(float((weight.bfloat16() - weight).abs().max()) for weight in before.values()) > 1e-4


@pytest.mark.parametrize(("precision", "dtype"), [("auto", torch.float32), ("bf16", torch.bfloat16)])
def test_a_cpu_decodes_the_rollouts_in_the_precision_of_inference(precision, dtype, reinforce, monkeypatch):
    decoders, decode = set(), ImageTokenizer.decode

    def record(tokenizer, *arguments):
        decoders.add(next(tokenizer.pixel_decoder.parameters()).dtype)
        return decode(tokenizer, *arguments)

    monkeypatch.setattr(ImageTokenizer, "decode", record)
    reinforce(steps=1, prompts_per_step=1, pictures_per_prompt=2, precision=precision)
    assert decoders == {dtype}
