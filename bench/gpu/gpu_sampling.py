"""Check a series of generation calls on one model against the CPU in fp32.

A GPU replays CUDA graphs once a shape comes back, so a single call would miss their errors, such as an input
that is left over from an earlier call. Each check therefore makes several calls of the same shapes, with
other prompts, images and seeds. `gpu_test.py` runs these checks.

In fp32, a seed must give the same document on both devices. In half precision, one different token changes
the rest of a document, so the CPU instead scores the tokens that the device has sampled.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

import numpy as np
import torch

from bench.gpu.gpu_test import Checks, run_each
from nextscale.jobs.common.media.tensors import compute_dtype
from nextscale.jobs.common.models.load import load_transformer
from nextscale.model.exports.resolve import require_export
from nextscale.model.scales import square
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart

Kind = Literal["images", "edits", "texts"]
Document = tuple[Part, ...]
Write = Callable[[Sequence[Request], TextSampling], list[Document]]
"""A function that generates one batch."""

KINDS: tuple[Kind, ...] = ("images", "edits", "texts")
CALLS, BATCH, TEXT_TOKENS = 6, 2, 20
SCHEDULE = square((1, 2, 3, 4, 6, 8, 16), 8)
SAMPLING = SamplingOptions(guidance=2, image_guidance=1.5)

MIN_EQUAL_DOCUMENTS = 0.8
"""Rounding in fp32 now and then selects another token, so two of the twelve documents may differ."""
MAX_LOG_PROBABILITY_ERROR = 0.25
"""The limit on the mean absolute error, in nats, over the codes of any one scale of any call."""
MIN_EQUAL_GREEDY_TOKENS = 0.8
"""The least fraction of the tokens of any one call."""


def load_model(passes: bool, kind: Kind) -> NextScaleTransformer:
    """Build a transformer on the CPU: one with passes and extra inputs, or one of the paper's architecture.

    Images use the weights of a shipped model. Its texts would end after a few words and hardly depend on a
    random context, so texts use random weights that keep the scale of their inputs.
    """
    name = "unified-base" if passes else "builtin"
    stored = load_transformer(require_export(name).trained.transformer, "cpu", torch.float32)
    # Only its input features set `builtin` apart from the paper's model, and its weights fit both kinds.
    model = NextScaleTransformer(
        stored.config if passes else replace(stored.config, input_features="residual")
    )
    model.eval().requires_grad_(False).load_state_dict(stored.state_dict())
    if kind == "texts":
        generator = torch.Generator().manual_seed(0)
        for weight in (*model.model.parameters(), model.lm_head.weight):
            if weight.ndim == 2:
                weight.normal_(std=weight.shape[1] ** -0.5, generator=generator)
    return model


def build_calls(kind: Kind, model: NextScaleTransformer) -> list[list[Request]]:
    """Build the requests of each call. Their prompts have random tokens, and differ a little in length."""
    rng, config = np.random.default_rng(KINDS.index(kind)), model.config

    def build_request(seed: int) -> Request:
        context: list[Part] = [TextPart(rng.integers(1, 256, rng.integers(5, 9)).tolist(), loss=False)]
        if kind == "edits":
            codes = rng.integers(config.codebook_size, size=SCHEDULE.tokens)
            context.insert(0, ImagePart(SCHEDULE, codes, codes, loss=False))
        if kind == "texts":
            return Request(seed=seed, context=context, images=0, text_first=True, max_text=TEXT_TOKENS)
        return Request(seed=seed, context=context, schedule=SCHEDULE)

    return [[build_request(BATCH * call + row) for row in range(BATCH)] for call in range(CALLS)]


def write_with(model: NextScaleTransformer) -> Write:
    """Return the function that generates a batch with this model."""
    return lambda requests, text: generate(model, requests, SAMPLING, text)


@dataclass(frozen=True)
class Comparison:
    """The checks of one way to generate against the CPU's `reference`, which is in fp32."""

    write: Write
    reference: Write

    def check_documents(self, calls: list[list[Request]]) -> dict[str, Any]:
        """Check that the same seeds give the same tokens."""
        text = TextSampling()
        equal = [
            [_list_tokens(own) == _list_tokens(wanted) for own, wanted in zip(*pair, strict=True)]
            for pair in ((self.write(call, text), self.reference(call, text)) for call in calls)
        ]
        return {"passed": bool(np.mean(equal) >= MIN_EQUAL_DOCUMENTS), "equal_by_call": list(map(sum, equal))}

    def check_log_probabilities(self, calls: list[list[Request]]) -> dict[str, Any]:
        """Check the log-probabilities of sampled codes against the CPU's for the same codes."""
        errors, starts = [], np.cumsum(SCHEDULE.lengths)[:-1]
        for call in calls:
            requests = [replace(one, scored_scales=len(SCHEDULE.grids)) for one in call]
            found = [_only_image(one) for one in self.write(requests, TextSampling())]
            forced = [
                replace(one, prefix=own.targets.tolist()) for one, own in zip(requests, found, strict=True)
            ]
            wanted = map(_only_image, self.reference(forced, TextSampling()))
            own, cpu = (np.array([one.log_probabilities for one in side]) for side in (found, wanted))
            # The finest scale has most codes, and would hide an error in the coarse ones.
            errors.append(np.max([scale.mean() for scale in np.split(np.abs(own - cpu), starts, axis=1)]))
        passed = all(error <= MAX_LOG_PROBABILITY_ERROR for error in errors)
        return {"passed": passed, "error_by_call": [round(float(error), 4) for error in errors]}

    def check_greedy_tokens(self, calls: list[list[Request]]) -> dict[str, Any]:
        """Check that each token of a greedy text is the CPU's choice after the same earlier tokens."""
        greedy, fractions = TextSampling(temperature=0), []
        for call in calls:
            found, steps = [], []
            for request, document in zip(call, self.write(call, greedy), strict=True):
                ids = _list_tokens(document)
                for end in range(len(ids)):
                    context = [*request.context, TextPart(ids[:end], loss=False)]
                    steps.append(replace(request, context=context, max_text=1))
                    found.append(ids[end : end + 1])
            wanted = map(_list_tokens, self.reference(steps, greedy))
            fractions.append(np.mean([own == cpu for own, cpu in zip(found, wanted, strict=True)]))
        passed = all(fraction >= MIN_EQUAL_GREEDY_TOKENS for fraction in fractions)
        return {"passed": passed, "equal_by_call": [round(float(fraction), 2) for fraction in fractions]}


def _list_tokens(document: Document) -> list[int]:
    return [
        int(one) for part in document for one in (part.ids if isinstance(part, TextPart) else part.targets)
    ]


def _only_image(document: Document) -> ImagePart:
    (image,) = document
    assert isinstance(image, ImagePart)
    return image


def check_kind(device: str, passes: bool, kind: Kind, dtype: torch.dtype, compiled: bool) -> dict[str, Any]:
    """Run the check that suits a kind of document and a dtype."""
    reference = load_model(passes, kind)
    model, calls = copy.deepcopy(reference).to(device, dtype), build_calls(kind, reference)
    if compiled:
        from nextscale.model.transformer.generation.replay import compile_generation

        compile_generation(model)
    compare = Comparison(write_with(model), write_with(reference))
    if dtype == torch.float32:
        return compare.check_documents(calls)
    return compare.check_greedy_tokens(calls) if kind == "texts" else compare.check_log_probabilities(calls)


def run_checks(device: str, passes: bool, compiled: bool = False) -> Checks:
    """Check images, edits and texts in fp32 and in the device's half precision, which is bf16 on a CPU."""
    half = compute_dtype(torch.device(device), allow_fp16=True) if device == "cuda" else torch.bfloat16
    # Compiling takes most of the time, so it is checked only in the precision that users get.
    dtypes = (half,) if compiled else (torch.float32, half)
    return run_each(
        {
            f"{kind} in {str(dtype).removeprefix('torch.')}": partial(
                check_kind, device, passes, kind, dtype, compiled
            )
            for dtype in dtypes
            for kind in KINDS
        }
    )
