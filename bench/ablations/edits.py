"""Investigate why `builtin` cannot edit images, by measuring how fast a new model learns to copy one.

    python -m bench.ablations.edits [--seeds 2]

The trials differ in their tokenizer and in the transformer's inputs. Each model gets a synthetic scene and an
instruction, which it may ignore, and must generate the same scene again. A copy is correct if the pixel-based
verifier finds every fact about the scene in it. The script also measures how many of `builtin`'s edits would
be correct if it copied the unedited regions perfectly.

Shapes: B images, N codes of an image, C channels of a code, h w cells of the finest grid, H W pixels.
"""

from __future__ import annotations

import argparse
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import max_pool2d

from bench.harness import write_result
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes.editing.edit import SceneEdit
from nextscale.jobs.sample_data.scenes.edits import sample_edit
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.resolve import find_exported
from nextscale.model.exports.text_loading import load_text
from nextscale.model.images.tensors import to_images
from nextscale.model.inference.generator import Ask
from nextscale.model.inference.outputs import images
from nextscale.model.scales import square
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.config import ContextMode, ExtraInput, TransformerConfig
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, pack

SCHEDULE = square((1, 2, 3, 4, 6, 8), 8)
SIZE = 64
STEPS, BATCH, RATE, WARMUP = 120, 4, 2e-3, 15
TESTED, EDITED = 80, 150
TEXT = load_text("builtin")


@dataclass(frozen=True)
class Trial:
    """The tokenizer and transformer inputs of one training run. The defaults match the `builtin` model."""

    semantic: bool = True
    """Whether the tokenizer keeps its semantic branch."""
    context_mode: ContextMode = "native"
    extra_inputs: tuple[ExtraInput, ...] = ()


TRIALS = {
    "as builtin": Trial(),
    "final, all extra inputs": Trial(True, "final", ("position", "neighbours", "source")),
    "pixel branch": Trial(False),
    "pixel branch, final": Trial(False, "final"),
    "pixel branch, final, position": Trial(False, "final", ("position",)),
    "pixel branch, final, all extra inputs": Trial(False, "final", ("position", "neighbours", "source")),
}


def main() -> None:
    """Train every variant on one thread, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seeds", type=int, default=1, help="trainings of each variant")
    seeds = range(parser.parse_args().seeds)
    torch.set_num_threads(1)
    tasks: Any = dict.fromkeys(("add", "recolour", "move", "remove"), 1)
    edits = [sample_edit(0, number, tasks) for number in range(TESTED + STEPS * BATCH)]
    images_BCHW = to_tensor([edit.picture_before(SIZE) for edit in edits])
    whole = load_tokenizer("builtin/decoder")
    tokenizers = {True: whole, False: pixel_branch(whole)}
    codes = {semantic: one.encode(images_BCHW, SCHEDULE) for semantic, one in tokenizers.items()}
    figures: dict[str, Any] = {
        "settings": {"steps": STEPS, "batch": BATCH, "tested": TESTED, "edited": EDITED},
        "change_far_from_the_edit": change_far_from_the_edit(whole, edits[:TESTED]),
        "builtin": {task: with_perfect_copying(task) for task in ("recolour", "remove")},
        "copying": {},
    }
    for name, trial in TRIALS.items():
        tokenizer, codes_BN = tokenizers[trial.semantic], codes[trial.semantic]
        figures["copying"][name] = [learn_to_copy(trial, tokenizer, codes_BN, edits, seed) for seed in seeds]
        print(name, figures["copying"][name], flush=True)
    write_result("edits", figures, ["torch"])


def pixel_branch(whole: ImageTokenizer) -> ImageTokenizer:
    """Build a copy of a tokenizer without its semantic branch.

    The copy has the same pixel encoder, pixel codes and decoder. It chooses codes by pixel distance alone.
    """
    tokenizer = ImageTokenizer(whole.config.pixel_branch()).eval()
    tokenizer.load_state_dict({name: whole.state_dict()[name] for name in tokenizer.state_dict()})
    return tokenizer


@torch.no_grad()
def change_far_from_the_edit(tokenizer: ImageTokenizer, edits: Sequence[SceneEdit]) -> dict[str, float]:
    """Measure how much an edit changes each tokenizer branch's features in cells far from the edit.

    A cell counts if neither its own pixels nor those of its neighbours change.

    Returns:
        The mean squared distance between the features before and after the edit, for the `semantic` and the
        `pixel` branch. The distances are weighted as in the codebook lookup.
    """
    before_BCHW = to_tensor([edit.picture_before(SIZE) for edit in edits])
    after_BCHW = to_tensor([edit.picture_after(SIZE) for edit in edits])
    changed_Bhw = max_pool2d((before_BCHW - after_BCHW).abs().amax(1), SCHEDULE.cell)
    is_far_Bhw = max_pool2d(changed_Bhw, 3, stride=1, padding=1) == 0
    squares_BChw = (tokenizer.features(before_BCHW) - tokenizer.features(after_BCHW)).square()
    semantic, pixel = (
        half.sum(1)[is_far_Bhw].mean() for half in torch.split(squares_BChw, tokenizer.quantizer.widths, 1)
    )
    weight = tokenizer.config.pixel_distance_weight
    return {"semantic": round(float(semantic), 2), "pixel": round(float(weight * pixel), 2)}


def with_perfect_copying(task: EditTask) -> dict[str, float]:
    """Measure the accuracy of `builtin`'s edits, both as generated and as if it copied perfectly.

    Perfect copying is simulated by restoring the source image in every cell that the edit should not change.
    This only makes sense for tasks that have a single correct result.
    """
    folder = find_exported("builtin")
    settings = read_exported(folder)
    level = settings.levels[settings.level]
    generator = load_generator(f"{folder}/transformer", f"{folder}/decoder", level, settings.text_tokenizer)
    right: Counter[str] = Counter()
    for seed in range(EDITED):
        edit = sample_edit(1, seed, {task: 1})
        source = edit.picture_before(SIZE)
        (written,) = generator.write(Ask(edit.instruction, (source,)), [seed], settings.sampling)
        before_CHW, after_CHW, drawn_CHW = to_tensor([source, edit.picture_after(SIZE), images(written)[0]])
        changed_1hw = max_pool2d((before_CHW - after_CHW).abs().amax(0, keepdim=True), SCHEDULE.cell)
        changed_1HW = changed_1hw.repeat_interleave(SCHEDULE.cell, 1).repeat_interleave(SCHEDULE.cell, 2)
        both = to_images(torch.stack([drawn_CHW, drawn_CHW.where(changed_1HW > 0, before_CHW)]))
        for name, image in zip(("right", "right_if_restored"), both, strict=True):
            right[name] += verify(image, edit.truth).passed
    return {name: round(count / EDITED, 3) for name, count in right.items()}


def learn_to_copy(
    trial: Trial, tokenizer: ImageTokenizer, codes_BN: Tensor, edits: Sequence[SceneEdit], seed: int
) -> dict[str, float]:
    """Train a new model to copy images, and return its accuracy and the CPU seconds of the training.

    The first `TESTED` scenes are held out to measure the accuracy. Each other scene is trained on once.
    """
    torch.manual_seed(seed)
    codes, width = tokenizer.codebook().shape
    config = TransformerConfig.preset(
        "tiny", text_vocabulary=TEXT.size, codebook_size=codes, codebook_width=width, end_id=TEXT.end_id
    )
    options: Any = {"context_mode": trial.context_mode, "extra_inputs": trial.extra_inputs}
    model = NextScaleTransformer(
        replace(config, input_features="accumulated", separate_heads=True, **options)
    )
    model.set_codebook(tokenizer.codebook())
    documents = list(copies(codes_BN, edits))
    started = time.process_time()
    train(model, documents[TESTED:])
    seconds = time.process_time() - started
    requests = [Request(seed=0, context=parts[:-1], schedule=SCHEDULE) for parts in documents[:TESTED]]
    written = generate(model, requests, SamplingOptions(guidance=1, top_k=1))
    drawn_BN = torch.from_numpy(
        np.stack([part.targets for (part,) in written if isinstance(part, ImagePart)])
    )
    drawn = to_images(tokenizer.decode(drawn_BN, SCHEDULE))
    right = sum(
        verify(image, truth_of(edit.before)).passed for image, edit in zip(drawn, edits, strict=False)
    )
    return {"right": round(right / TESTED, 3), "seconds": round(seconds, 1)}


def copies(codes_BN: Tensor, edits: Sequence[SceneEdit]) -> Iterator[list[Part]]:
    """Yield editing documents (source image, instruction, target image) whose target equals the source."""
    for codes_N, edit in zip(codes_BN.numpy(), edits, strict=True):
        image = ImagePart(SCHEDULE, codes_N, codes_N)
        yield [replace(image, loss=False), TextPart(TEXT.encode(edit.instruction), loss=False), image]


def train(model: NextScaleTransformer, documents: Sequence[Sequence[Part]]) -> None:
    """Train the model for one pass over the documents.

    The learning rate warms up, stays constant, and then decays linearly over the last 60% of the steps.
    """
    optimizer = torch.optim.AdamW(model.parameters(), betas=(0.9, 0.95), weight_decay=0, fused=True)
    for step in range(STEPS):
        optimizer.param_groups[0]["lr"] = RATE * min((step + 1) / WARMUP, 1, (STEPS - step) / (0.6 * STEPS))
        report = model(pack(documents[step * BATCH : (step + 1) * BATCH], model.config, alpha=0.5))
        torch.autograd.backward(report.loss_sum / report.weight_sum)
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1)
        optimizer.step()
        optimizer.zero_grad()


if __name__ == "__main__":
    main()
