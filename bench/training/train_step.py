"""Compare a training step's tokens per second on packed documents and on batches padded to the longest.

Both versions compute the same losses on the same documents, forward and backward, in alternation. The
optimizer update is the same for both, and is left out. Only the documents' tokens count, never padding. A
padded batch contains the documents of one pack.

On a GPU, packs use FlexAttention and are padded to one length, while padded batches use SDPA with a mask.
Both use gradient checkpointing there. The script needs torch, numpy and safetensors:

    python -m bench.training.train_step [--device cuda --preset 7b --layers 28 --peak-tflops 989]
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor

from bench.harness import seconds_in_turn, write_result
from nextscale.model.scales import ScaleSchedule, square, table14
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loss import LossReport, weighted_loss
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.attention import dot_product_attention
from nextscale.model.transformer.sequence.cost import document_flops
from nextscale.model.transformer.sequence.layout import (
    IGNORED,
    PADDING,
    ImagePart,
    PackedBatch,
    Part,
    TextPart,
    pack,
)
from nextscale.model.transformer.sequence.positions import rotations

PACKAGES = ["torch", "numpy"]
Document = list[Part]


@dataclass(frozen=True)
class Workload:
    """A synthetic training workload: the model and its vocabularies, the packs, and the image and text sizes.

    Three in four documents are a caption with an image, and the rest are text only.
    """

    preset: str
    text_vocabulary: int
    codebook_size: int
    length: int
    packs: int
    schedules: tuple[ScaleSchedule, ...]
    caption: tuple[int, int]
    text: tuple[int, int]


CPU = Workload(
    preset="tiny",
    text_vocabulary=512,
    codebook_size=4_096,
    length=1_536,
    packs=3,
    schedules=(square([1, 2, 4], 16), square([1, 2, 3, 4, 6, 8], 16), square([1, 2, 3, 4, 6, 8, 10, 12], 16)),
    caption=(5, 60),
    text=(20, 400),
)
GPU = Workload(
    preset="7b",
    text_vocabulary=152_064,
    codebook_size=32_768,
    length=18_432,
    packs=2,
    schedules=tuple(schedule for scales in (12, 16) for schedule in table14(scales)),
    caption=(50, 300),
    text=(200, 4_000),
)


def main() -> None:
    """Time the packed and the padded training step, and write the result file."""
    options = parse()
    work = GPU if options.device == "cuda" else CPU
    config = shape(work, options)
    model = build(config, options)
    packs = fill(documents(work), work.length)[: work.packs]
    length = work.length if options.device == "cuda" else None
    batches = [pack(found, config, length, alpha=0.9).to(options.device) for found in packs]
    steps = {
        "packed": partial(step, model, model.__call__, batches),
        "padded": partial(step, model, partial(padded_loss, model), batches),
    }
    first = {name: warm_up(run, options.device) for name, run in steps.items()}
    medians = seconds_in_turn(steps, options.runs, options.device)
    flops = 3 * sum(document_flops(document, config) for found in packs for document in found)
    figures = {
        "settings": settings(work, config, options),
        **summary(batches, medians),
        "loss_relative_difference": abs(first["packed"]["loss"] / first["padded"]["loss"] - 1),
        "model_tflops_per_second": {name: round(flops / s / 1e12, 4) for name, s in medians.items()},
    }
    if options.device == "cuda":
        peak = options.peak_tflops * 1e12
        figures["mfu"] = {name: round(flops / s / peak, 4) for name, s in medians.items()}
        figures["peak_memory_gib"] = {name: found["peak_memory_gib"] for name, found in first.items()}
    write_result("train-step", figures, PACKAGES, options.device)


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--device", default="cpu", choices=["cpu", "cuda"])
    parser.add_argument("--preset", help="default: tiny on a CPU, 7b on a GPU")
    parser.add_argument("--layers", type=int, help="fewer than the preset's, to save memory")
    parser.add_argument("--runs", type=int, default=5, help="runs of each, alternating; medians are reported")
    parser.add_argument("--peak-tflops", type=float, default=989.0, help="for dense bf16; 989 for an H100")
    return parser.parse_args()


def shape(work: Workload, options: argparse.Namespace) -> TransformerConfig:
    """Return the workload's transformer configuration, with any preset or layer count from the options."""
    config = TransformerConfig.preset(
        options.preset or work.preset,
        text_vocabulary=work.text_vocabulary,
        codebook_size=work.codebook_size,
        codebook_width=40,
        end_id=0,
    )
    return replace(config, layers=options.layers or config.layers)


def build(config: TransformerConfig, options: argparse.Namespace) -> NextScaleTransformer:
    """Build a transformer with random weights.

    It uses fp32 on a CPU. On a GPU, it uses bf16 with gradient checkpointing and compiled layers.
    """
    torch.manual_seed(0)
    with torch.device(options.device):
        model = NextScaleTransformer(config).train()
    if options.device == "cuda":
        model.bfloat16().model.set_checkpointing(True)
        model.model.set_compilation(True)
    return model


def documents(work: Workload) -> list[Document]:
    """Build reproducible random documents, about 1.5 times as many as fit into the workload's packs."""
    rng = np.random.default_rng(0)
    found: list[Document] = []
    while sum(map(rough_length, found)) < 1.5 * work.length * work.packs:
        low, high = work.text if len(found) % 4 == 3 else work.caption
        parts: Document = [TextPart(rng.integers(0, work.text_vocabulary, rng.integers(low, high)))]
        if len(found) % 4 != 3:
            schedule = work.schedules[rng.integers(len(work.schedules))]
            parts.append(ImagePart(schedule, *rng.integers(0, work.codebook_size, (2, schedule.tokens))))
        found.append(parts)
    return found


def rough_length(document: Document) -> int:
    """Return the number of sequence positions that a document takes."""
    return sum(len(p.ids) if isinstance(p, TextPart) else p.schedule.tokens + 1 for p in document)


def fill(found: list[Document], length: int) -> list[list[Document]]:
    """Pack the documents in order, starting a new pack when one does not fit. The last pack is discarded."""
    packs: list[list[Document]] = [[]]
    for document in found:
        if sum(map(rough_length, [*packs[-1], document])) > length:
            packs.append([])
        packs[-1].append(document)
    return packs[:-1]


def padded_loss(model: NextScaleTransformer, batch: PackedBatch) -> LossReport:
    """Compute a pack's loss as a padded batch would, with each document in its own row of equal length."""
    starts_B = torch.tensor([start for start, _ in batch.spans], device=batch.document_T.device)
    lengths = [stop - start for start, stop in batch.spans]
    rows, longest, used = len(lengths), max(lengths), sum(lengths)
    document_T = batch.document_T[:used]
    places_T = document_T * longest + torch.arange(used, device=document_T.device) - starts_B[document_T]

    def spread(values: Tensor, padding: float = 0) -> Tensor:
        flat = values.new_full((rows * longest, *values.shape[1:]), padding)
        return flat.index_copy(0, places_T, values[:used])

    rotation = rotations(spread(batch.positions_T3), model.config)
    attend = PaddedAttention(spread(batch.document_T, PADDING), spread(batch.step_T), rows)
    hidden_RE = model.model(spread(model.embed(batch)), rotation, attend)
    supervised = (batch.targets_T[:used] != IGNORED).nonzero().squeeze(1)
    return weighted_loss(
        hidden_RE[places_T[supervised]],
        batch.targets_T[supervised],
        batch.weights_T[supervised],
        heads=(model.lm_head, model.visual_head),
    )


class PaddedAttention:
    """An attention function for B documents padded to L positions each, with one mask for all layers."""

    def __init__(self, document_R: Tensor, step_R: Tensor, rows: int) -> None:
        document_BL, step_BL = document_R.view(rows, -1), step_R.view(rows, -1)
        same_BLL = document_BL[:, :, None] == document_BL[:, None]
        self.mask_B1LL = (same_BLL & (step_BL[:, None] <= step_BL[:, :, None]))[:, None]

    def __call__(self, _layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Apply masked attention to queries, keys and values [B * L, heads, D], and return [B * L, H, D]."""
        rows = len(self.mask_B1LL)
        queries, keys, values = (x.view(rows, -1, *x.shape[1:]) for x in (queries, keys, values))
        if queries.is_cuda:  # The memory-efficient kernel supports a mask, but not grouped-query attention.
            repeats = queries.shape[2] // keys.shape[2]
            keys, values = (x.repeat_interleave(repeats, dim=2) for x in (keys, values))
        return dot_product_attention(queries, keys, values, self.mask_B1LL).flatten(0, 1)


def step(
    model: NextScaleTransformer, way: Callable[[PackedBatch], LossReport], batches: list[PackedBatch]
) -> float:
    """Accumulate the gradients of all batches with the loss function `way`, and return the mean loss."""
    model.zero_grad()
    total = sum(float(batch.weights_T.sum()) for batch in batches)
    losses = []
    for batch in batches:
        loss = way(batch).loss_sum / total
        torch.autograd.backward(loss)
        losses.append(loss.detach())
    return float(torch.stack(losses).sum())


def warm_up(run: Callable[[], float], device: str) -> dict[str, float]:
    """Run a step once to compile it, and return the loss and any GPU peak memory of a second run."""
    run()
    if device == "cpu":
        return {"loss": run()}
    torch.cuda.reset_peak_memory_stats()
    return {"loss": run(), "peak_memory_gib": round(torch.cuda.max_memory_allocated() / 2**30, 2)}


def summary(batches: list[PackedBatch], seconds: dict[str, float]) -> dict[str, Any]:
    """Return the tokens per second and position counts of the packed and padded steps, and the speed-up."""
    lengths = [[stop - start for start, stop in batch.spans] for batch in batches]
    tokens = sum(map(sum, lengths))
    return {
        "documents": sum(map(len, lengths)),
        "tokens": tokens,
        "positions": {
            "packed": sum(len(batch.tokens_T) for batch in batches),
            "padded": sum(len(found) * max(found) for found in lengths),
        },
        "tokens_per_second": {name: round(tokens / value, 1) for name, value in seconds.items()},
        "packed_over_padded": round(seconds["padded"] / seconds["packed"], 2),
    }


def settings(work: Workload, config: TransformerConfig, options: argparse.Namespace) -> dict[str, Any]:
    """Return the model, workload and hardware settings to record in the result file."""
    found = {"preset": options.preset or work.preset, "layers": config.layers, "pack_length": work.length}
    found |= {"packs": work.packs, "runs": options.runs, "vocabulary": config.vocabulary}
    found |= {"caption": work.caption, "text": work.text, "threads": torch.get_num_threads()}
    found["largest_image"] = max(schedule.tokens for schedule in work.schedules)
    if options.device == "cuda":
        found |= {"gpu": torch.cuda.get_device_name(), "peak_tflops": options.peak_tflops}
    return found


if __name__ == "__main__":
    main()
