"""Measure whether the weights that we add to a language model learn alike at every hidden width.

    python -m bench.nextflow.widths

A model has one small layer, the width of a published language model, and every optional input. Its text
embeddings have Qwen's size. It trains on random codes, with the optimizers and rates of the recipe
`nextflow`. A layer's *output* is its root mean square on a fixed pack. Its *update* is that of the change
which one step makes to this output, with the layer's input held fixed.

Shapes: T positions of a pack, M cells of an image's finest scale, E hidden width.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from bench.harness import write_result
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.model.scales import square
from nextscale.model.transformer.config import ExtraInput, Passes, TransformerConfig
from nextscale.model.transformer.loading.backbone import start_images
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, PackedBatch, Part, TextPart, pack

WIDTHS = (576, 896, 1536, 3584)
STEPS = (1, 10, 50, 200)
_WORDS, _CODES, _WARMUP, _WORD_SIZE = 256, 256, 5, 0.02
_SCHEDULE = square([1, 2, 3, 4], 8)


class Training(NamedTuple):
    """The settings of a stage. A `rate` of 0 freezes the language model."""

    new_rate: float
    rate: float = 0.0
    optimizer: str = "adamw"


TRAININGS = {
    "alignment on a GPU": Training(1e-3),
    "pretraining on a GPU": Training(1e-3, 1e-4),
    "pretraining on a CPU": Training(1.5e-3, 2e-3, "muon"),
}


def build_model(
    width: int, width_scaled: bool, extra_inputs: tuple[ExtraInput, ...] = (), passes: Passes = 1
) -> NextScaleTransformer:
    """Build a model whose weights for images start as they do for a published language model."""
    torch.manual_seed(0)
    sizes = {"hidden": width, "layers": 1, "heads": 2, "kv_heads": 1, "head_channels": 32, "intermediate": 64}
    vocabulary = {"text_vocabulary": _WORDS, "codebook_size": _CODES, "codebook_width": 4, "end_id": 0}
    options: dict[str, Any] = {"extra_inputs": extra_inputs, "passes": passes, "width_scaled": width_scaled}
    model = NextScaleTransformer(TransformerConfig(**{**sizes, **vocabulary, **options}, tie_embeddings=True))
    nn.init.normal_(model.lm_head.weight, std=_WORD_SIZE)
    start_images(model, torch.randn(_CODES, 4))
    return model


def measure_training(
    model: NextScaleTransformer,
    training: Training,
    steps: Collection[int],
) -> dict[int, dict[str, Any]]:
    """Train a model, and return the outputs and the updates of its layers for images after each of `steps`.

    `shared` is the size of the vector that the cells of a scale have in common, over their differences.
    """
    model.requires_grad_(bool(training.rate))
    for weight in model.new_parameters().values():
        weight.requires_grad_(True)
    rate = training.rate or training.new_rate
    options: dict[str, Any] = {"embedding_rate": 0, "optimizer": training.optimizer}
    engine = start_engine(model, ALONE, None, 0.05, 1, torch.float32, training.new_rate / rate, **options)
    probe, found = _make_pack(model, 0), {}
    for step in range(1, max(steps) + 1):
        before = {name: one.detach().clone() for name, one in model.new_parameters().items() if step in steps}
        batch = _make_pack(model, step)
        engine.update([batch], float(batch.weights_T.sum()), rate * min(1, step / _WARMUP))
        if before:
            found[step] = _measure_layers(model, probe, before)
    return found


@torch.no_grad()
def _measure_layers(
    model: NextScaleTransformer, probe: PackedBatch, before: dict[str, Tensor]
) -> dict[str, Any]:
    layers = {name: one for name, one in model.named_modules() if f"{name}.weight" in before}
    inputs: dict[nn.Module, Tensor] = {}
    hooks = [
        one.register_forward_pre_hook(lambda layer, given: inputs.update({layer: given[0]}))
        for one in layers.values()
    ]
    model(probe)
    for hook in hooks:
        hook.remove()
    outputs, updates = {}, {}
    for name, layer in layers.items():
        old = {key: before[f"{name}.{key}"] for key, _ in layer.named_parameters()}
        output = layer(inputs[layer])
        outputs[name] = _measure_size(output)
        updates[name] = _measure_size(output - torch.func.functional_call(layer, old, (inputs[layer],)))
    cells_ME = model.embed(probe)[_SCHEDULE.starts[3] + 1 : _SCHEDULE.tokens + 1]
    shared = _measure_size(cells_ME.mean(0)) / _measure_size(cells_ME - cells_ME.mean(0))
    return {"outputs": outputs, "updates": updates, "shared": round(shared, 2)}


def _measure_size(values: Tensor) -> float:
    return float(f"{values.square().mean().sqrt():.3g}")


def _make_pack(model: NextScaleTransformer, seed: int) -> PackedBatch:
    """Return a description, an edit and a captioned image. The pack begins with an image that is read."""
    rng = np.random.default_rng(seed)

    def image(loss: bool) -> ImagePart:
        codes = rng.integers(_CODES, size=_SCHEDULE.tokens)
        return ImagePart(_SCHEDULE, codes, codes, loss)

    def text(loss: bool) -> TextPart:
        return TextPart(rng.integers(1, 16, size=6), loss)

    edit: list[Part] = [image(False), text(False), image(True)]
    return pack([[image(False), text(True)], edit, [text(False), image(True)]], model.config)


def main() -> None:
    """Measure every training at every width, and the first training also without `width_scaled`."""
    torch.set_num_threads(1)
    runs = [(name, True) for name in TRAININGS] + [(next(iter(TRAININGS)), False)]
    figures: dict[str, dict[int, Any]] = {}
    for name, is_scaled in runs:
        for width in WIDTHS:
            model = build_model(width, is_scaled, ("position", "neighbours", "source", "prompt"), passes=4)
            found = measure_training(model, TRAININGS[name], STEPS if is_scaled else STEPS[:-1])
            figures.setdefault(name if is_scaled else f"{name}, unscaled", {})[width] = found
            print(name, is_scaled, width, {step: one["shared"] for step, one in found.items()}, flush=True)
    write_result("nextflow-widths", figures, ["torch"])


if __name__ == "__main__":
    main()
