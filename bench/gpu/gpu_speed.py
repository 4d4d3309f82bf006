"""Time training steps and generation with random weights, beside transformers with the same decoder.

`gpu_test.py` runs each function in a process of its own. A rehearsal on a CPU uses a tiny model and small
inputs. MFU counts three times the forward FLOPs, against the card's peak.

Shapes: B rows of a micro-batch, T positions, E hidden width.
"""

from __future__ import annotations

import itertools
import math
import os
from dataclasses import replace
from tempfile import TemporaryDirectory
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from bench.gpu.gpu_test import Checks
from bench.gpu.gpu_timing import measure
from bench.training import train_step
from nextscale.infra.hardware.machines import local_gpus
from nextscale.jobs.common.media.tensors import compute_dtype
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.plan.estimate.gpu_cards import weakest_card
from nextscale.model.inference.device import tokenizer_dtype
from nextscale.model.inference.generator import Ask, Generator
from nextscale.model.inference.outputs import images
from nextscale.model.inference.settings import Sampling
from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.scales import nearest, square, table14
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.cost import document_flops
from nextscale.model.transformer.sequence.layout import TextPart, pack

_QWEN_HALF_B = TransformerConfig(
    hidden=896,
    layers=24,
    heads=14,
    kv_heads=2,
    intermediate=4864,
    text_vocabulary=151_936,
    tie_embeddings=True,
    end_id=0,
    codebook_size=4096,  # `nextflow` fits so many codes to its autoencoder if there is much data.
    codebook_width=4,
)
CONFIGS = {
    "0.5b": _QWEN_HALF_B,
    "7b": TransformerConfig.preset(
        "7b", text_vocabulary=152_064, codebook_size=32_768, codebook_width=40, end_id=0
    ),
    "rehearsal": replace(
        _QWEN_HALF_B, hidden=64, layers=2, heads=2, kv_heads=1, intermediate=128, text_vocabulary=16_384
    ),
}
TRAINED_7B_LAYERS = 6
"""The optimizer state of the whole 7B model does not fit on one GPU."""
PROMPT_TOKENS, ANSWER_TOKENS = 16, 64


def _choose_config(size: str, device: str) -> TransformerConfig:
    return CONFIGS[size if device == "cuda" else "rehearsal"]


def _choose_dtype(device: str) -> torch.dtype:
    return compute_dtype(torch.device(device), allow_fp16=True)


def _build_workload(size: str, device: str, config: TransformerConfig) -> train_step.Workload:
    """Describe one step's packs, as in `nextflow` at 256 pixels, or as in the paper at 1,024 pixels."""
    length, packs, schedule = 5120, 8, square((1, 2, 3, 4, 6, 8, 12, 16, 32), 8)
    if device == "cpu":
        length, packs, schedule = 512, 2, square((1, 2, 4), 8)
    elif size == "7b":
        length, packs, schedule = 18_432, 2, nearest(table14(18), 1, 1)
    vocabularies = config.text_vocabulary, config.codebook_size
    return train_step.Workload(size, *vocabularies, length, packs, (schedule,), (10, 60), (100, 400))


def time_training(device: str, size: str) -> Checks:
    """Time whole optimizer steps under DeepSpeed's ZeRO 1. As in `nextflow`, 0.5b has frozen embeddings."""
    config = _choose_config(size, device)
    if size == "7b":
        config = replace(config, layers=min(config.layers, TRAINED_7B_LAYERS))
    work, on_gpu = _build_workload(size, device, config), device == "cuda"
    packs = train_step.fill(train_step.documents(work), work.length)[: work.packs]
    batches = [pack(documents, config, work.length, alpha=0.9) for documents in packs]
    weight, norms = sum(float(batch.weights_T.sum()) for batch in batches), []
    world = World(0, 1, torch.device("cuda:0" if on_gpu else "cpu"), print)
    os.environ |= {"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"}
    with TemporaryDirectory() as folder:
        dist.init_process_group("nccl" if on_gpu else "gloo", f"file://{folder}/store", rank=0, world_size=1)
        torch.manual_seed(0)
        # Initialising on the device is faster, but the engine expects the fp32 weights on the host.
        with world.device:
            model = NextScaleTransformer(config).train().cpu()
        model.model.set_compilation(on_gpu)
        model.model.set_checkpointing(size == "7b")
        dtype, embedding_rate = _choose_dtype(device), float(size == "7b")
        engine = start_engine(model, world, 1, 0.1, len(batches), dtype, embedding_rate=embedding_rate)
        # The second step chooses how many packs run at once, by the memory that is free then.
        timing = measure(lambda: norms.append(engine.update(batches, weight, 1e-5)[1]), device, 1)
        dist.destroy_process_group()
    flops = 3 * sum(document_flops(one, config) for documents in packs for one in documents)
    tflops = flops / timing["seconds"] / 1e12
    peak = weakest_card(local_gpus()).peak_tflops if on_gpu else None
    tokens = sum(batch.spans[-1][1] for batch in batches)
    figures = {
        # Only the last step counts, because in fp16 the first ones may overflow while the loss scale falls.
        "passed": 0 < float(norms[-1]) < math.inf,
        "model": {"hidden": config.hidden, "layers": config.layers, "pixels": work.schedules[0].width},
        "tokens": tokens,
        "tokens_per_second": round(tokens / timing["seconds"]),
        "tflops": round(tflops, 3),
        "mfu": peak and round(tflops / peak, 3),
    }
    return {"": figures | timing}


def _build_peer(device: str) -> Any:
    """Build transformers' Qwen2 with the decoder and the whole vocabulary of our 0.5b model, in fp32."""
    from transformers import AutoConfig, AutoModelForCausalLM

    config = _choose_config("0.5b", device)
    theirs = AutoConfig.for_model(
        "qwen2",
        vocab_size=config.text_vocabulary + config.codebook_size,
        hidden_size=config.hidden,
        intermediate_size=config.intermediate,
        num_hidden_layers=config.layers,
        num_attention_heads=config.heads,
        num_key_value_heads=config.kv_heads,
        tie_word_embeddings=True,
    )
    torch.manual_seed(0)
    with torch.device(device):
        return AutoModelForCausalLM.from_config(theirs)


def time_peer_training(device: str, compiled: bool = False) -> Checks:
    """Time transformers' steps with mixed precision and fused AdamW, with as many positions as in ours.

    Its causal rows are about as long as one of our documents, and need no padding and no inputs for images.
    With `compiled`, each layer is compiled, and so is the head together with the loss.
    """
    model, dtype = _build_peer(device).train(), _choose_dtype(device)
    model.get_input_embeddings().requires_grad_(False)
    trained = [weight for weight in model.parameters() if weight.requires_grad]
    optimizer, norms = torch.optim.AdamW(trained, 1e-5, weight_decay=0.1, fused=True), []
    shape = (4, 6, 1706) if device == "cuda" else (2, 2, 64)
    micro_batches = torch.randint(model.config.vocab_size, shape, device=device)

    def compute_loss(hidden_BTE: Tensor, ids_BT: Tensor) -> Tensor:
        logits = model.lm_head(hidden_BTE).float().flatten(0, 1)
        return torch.nn.functional.cross_entropy(logits, ids_BT.roll(-1, 1).flatten())

    loss = torch.compile(compute_loss) if compiled else compute_loss
    for layer in model.model.layers if compiled else ():
        layer.compile()

    def step() -> None:
        for ids_BT in micro_batches:
            with torch.autocast(device, dtype, enabled=dtype != torch.float32):
                value = loss(model.model(ids_BT, use_cache=False).last_hidden_state, ids_BT)
            torch.autograd.backward(value / len(micro_batches))
        norms.append(torch.nn.utils.clip_grad_norm_(trained, 1.0))
        optimizer.step()
        optimizer.zero_grad()

    timing, tokens = measure(step, device), micro_batches.numel()
    figures = {"passed": 0 < float(norms[-1]) < math.inf, "tokens": tokens}
    return {"": figures | {"tokens_per_second": round(tokens / timing["seconds"])} | timing}


def _build_transformer(config: TransformerConfig, device: str, compiled: bool) -> NextScaleTransformer:
    """Build a random transformer for generation, directly on the device and in its dtype."""
    torch.manual_seed(0)
    with init_on_meta():
        model = NextScaleTransformer(config).eval().requires_grad_(False)
    allocate(model, device, _choose_dtype(device))
    for weight in model.parameters():
        weight.normal_(std=0.02)
    if compiled:
        from nextscale.model.transformer.generation.replay import compile_generation

        compile_generation(model)
    return model


def time_image(device: str, size: str, compiled: bool = False) -> Checks:
    """Time one guided image with the paper's tokenizer, from prompt to pixels: 1,024 for 7b, or else 256."""
    on_gpu = device == "cuda"
    schedules = table14(18 if size == "7b" else 12) if on_gpu else (square((1, 2, 4), 16),)
    with torch.device(device):
        tokenizer = ImageTokenizer(TokenizerConfig() if on_gpu else TokenizerConfig.preset("tiny")).eval()
    codes, width = tokenizer.codebook().shape
    for part in tokenizer.children():
        part.to(torch.float32 if part is tokenizer.quantizer else tokenizer_dtype(_choose_dtype(device)))
    config = replace(_choose_config(size, device), codebook_size=codes, codebook_width=width)
    model, schedule = _build_transformer(config, device, compiled), nearest(schedules, 1, 1)
    generator = Generator(model, tokenizer, load_text_tokenizer(), schedules, schedule, "random")
    ask, sampling, seeds, written = Ask("a cat on a sofa"), Sampling(guidance=2), itertools.count(), []
    timing = measure(lambda: written.extend(generator.write(ask, [next(seeds)], sampling)), device)
    sizes = {image.size for parts in written for image in images(parts)}
    figures = {
        "passed": sizes == {(schedule.width, schedule.height)},
        "model": {"hidden": config.hidden, "layers": config.layers, "pixels": schedule.width},
        "tokens": schedule.tokens,
    }
    return {"": figures | timing}


def time_text(device: str, compiled: bool = False) -> Checks:
    """Time one answer of 64 tokens, sampled from the whole text vocabulary of the 0.5b model."""
    model = _build_transformer(_choose_config("0.5b", device), device, compiled)
    prompt, lengths = TextPart(range(1, PROMPT_TOKENS + 1), loss=False), []
    request = Request(seed=0, context=[prompt], images=0, text_first=True, max_text=ANSWER_TOKENS)

    def answer() -> None:
        (parts,) = generate(model, [request])
        lengths.append(sum(len(part.ids) for part in parts if isinstance(part, TextPart)))

    return _report_text(measure(answer, device), lengths)


def time_peer_text(device: str, compiled: bool = False) -> Checks:
    """Time the same answer with transformers' `generate`, which compiles itself if its cache is static."""
    model, lengths = _build_peer(device).to(_choose_dtype(device)).eval(), []
    prompt_1T = torch.arange(1, PROMPT_TOKENS + 1, device=device)[None]
    options = {"do_sample": True, "top_k": 0, "pad_token_id": 0, "max_new_tokens": ANSWER_TOKENS}
    cache = {"cache_implementation": "static"} if compiled else {}

    def answer() -> None:
        lengths.append(model.generate(prompt_1T, **options, **cache).shape[1] - PROMPT_TOKENS)

    return _report_text(measure(answer, device), lengths)


def _report_text(timing: dict[str, Any], lengths: list[int]) -> Checks:
    """Add the tokens per second to a timing, which fails if an answer has ended early."""
    speed = round(ANSWER_TOKENS / timing["seconds"], 1)
    return {"": {"passed": set(lengths) == {ANSWER_TOKENS}, "tokens_per_second": speed} | timing}
