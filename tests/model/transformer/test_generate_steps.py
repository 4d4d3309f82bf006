"""A step of generation: its chunks, the shapes that a CUDA graph would record, and stopping early."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CONFIG, SMALL, WIDE, image, make_model, text
from tests.model.pretend_cuda import pretend_cuda
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from nextscale.model.memory import MemoryCounter
from nextscale.model.scales import square
from nextscale.model.transformer.generation import chunks, guided_sampling, kv_cache
from nextscale.model.transformer.generation.generate import generate, generate_indices
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer

LONG = (image(SMALL, 3, loss=False), text(60, 1, loss=False))
CONTEXTS = [LONG, (text(5, loss=False),), LONG]
SAMPLING = SamplingOptions(guidance=3.0, image_guidance=1.5, temperature=0.9)


def scored(model, sampling=SAMPLING, schedule=WIDE):
    """The codes of an image for each context, and their log-probabilities."""
    requests = [
        Request(seed=seed, context=context, schedule=schedule, scored_scales=len(schedule.grids))
        for seed, context in enumerate(CONTEXTS)
    ]
    parts = [part for (part,) in generate(model, requests, sampling)]
    return np.stack([part.targets for part in parts]), np.stack([part.log_probabilities for part in parts])


def in_smallest_chunks(monkeypatch):
    monkeypatch.setattr(chunks, "POSITIONS_AT_ONCE", 1)
    monkeypatch.setitem(chunks.LOGITS_AT_ONCE, "cpu", 1)


@pytest.mark.parametrize("guides_first", [False, True])
@pytest.mark.parametrize(
    "sampling", [SAMPLING, SamplingOptions(guidance=1.0, final_guidance=3.0)], ids=["edit", "rising from 1"]
)
def test_chunks_sample_the_distribution_of_one_full_pass(guides_first, sampling, monkeypatch):
    model = make_model(input_features="accumulated", residual_convolutions=2)
    whole, _ = scored(model, sampling)
    in_smallest_chunks(monkeypatch)
    monkeypatch.setattr(guided_sampling, "_SMALL_CODEBOOK", 0 if guides_first else 1024)
    codes, found = scored(model, sampling)
    with torch.no_grad():
        all_BNV = code_log_probabilities(model, CONTEXTS, codes, WIDE, sampling).numpy()
    assert np.array_equal(codes, whole)
    assert np.allclose(found, np.take_along_axis(all_BNV, codes[..., None], 2)[..., 0], atol=1e-4)


def test_the_logits_of_a_scale_never_exist_at_once(monkeypatch):
    model, schedule = NextScaleTransformer(replace(CONFIG, codebook_size=4096)), square([1, 16], cell=4)

    def peak(logits):
        monkeypatch.setitem(chunks.LOGITS_AT_ONCE, "cpu", logits)
        with MemoryCounter("cpu") as memory:
            generate(model, [Request(seed=0, context=CONTEXTS[1], schedule=schedule)])
        return memory.peak

    assert peak(2**16) < 16 * 16 * 4096 * 4 < peak(2**30)


def test_the_samples_of_a_long_context_read_it_once():
    model, positions = make_model(), []
    model.model.register_forward_pre_hook(lambda _, inputs: positions.append(len(inputs[0])))
    for samples in (1, 3):
        generate(model, [Request(seed=seed, context=LONG, schedule=SMALL) for seed in range(samples)])
    assert positions[0] == positions[len(positions) // 2] > 60


class Launches(TorchDispatchMode):
    """What a CUDA graph fixes of each pass through the layers: operations, layouts and other arguments."""

    def __init__(self, model):
        super().__init__()
        self.passes, self.is_on = [], False
        model.model.register_forward_pre_hook(self._begin)
        model.model.register_forward_hook(lambda *_: setattr(self, "is_on", False))

    def _begin(self, *_):
        self.passes.append([])
        self.is_on = True

    def __torch_dispatch__(self, operation, _types, args=(), kwargs=None):
        result = operation(*args, **(kwargs or {}))
        if self.is_on:
            leaves = tree_leaves((args, kwargs, result))
            # The host would have to wait for a value, or to send one.
            assert operation is not torch.ops.aten._local_scalar_dense.default
            assert all(one.is_cuda for one in leaves if isinstance(one, Tensor) and one.ndim)
            fixed = [
                (x.shape, x.stride(), x.storage_offset()) if isinstance(x, Tensor) else x for x in leaves
            ]
            self.passes[-1].append((operation, fixed))
        return result


def steps_on_a_gpu(*prompt_lengths, **request):
    with pretend_cuda():
        model = make_model(layers=1).to("cuda")
        with Launches(model) as launches:
            contexts = [(text(length, length),) for length in prompt_lengths]
            generate(model, [Request(seed=0, context=context, **request) for context in contexts])
    return launches.passes[1:]  # the first reads the prompts


@pytest.mark.integration
def test_a_step_on_a_gpu_is_the_same_graph_for_any_prompts_and_any_token(monkeypatch):
    scales = steps_on_a_gpu(3, 8, schedule=SMALL)
    assert len(scales) == 3
    assert scales == steps_on_a_gpu(9, 9, schedule=SMALL)
    first, second = steps_on_a_gpu(3, images=0, text_first=True, max_text=2)
    assert first == second
    monkeypatch.setattr(kv_cache, "WINDOW", 1)
    first, second = steps_on_a_gpu(3, images=0, text_first=True, max_text=2)
    assert first != second


@pytest.mark.integration
def test_windows_and_exact_slices_on_a_gpu_give_the_codes_of_the_cpu(monkeypatch):
    codes, expected = scored(make_model(layers=1))
    monkeypatch.setattr(kv_cache, "WINDOW", 4)  # two scales are smaller, and two larger
    with pretend_cuda():
        found = scored(make_model(layers=1).to("cuda"))
    assert np.array_equal(found[0], codes)
    assert np.allclose(found[1], expected, atol=1e-4)


def test_an_image_that_stops_early_has_the_first_codes_of_the_whole_one():
    model, told = make_model(), []

    def images(skipped):
        sampling = SamplingOptions(final_temperature=0.1, final_guidance=4.0, skipped_scales=skipped)
        return generate_indices(model, [[1, 2]], WIDE, sampling, [0], lambda *at: told.append(at))

    whole, draft, kept = images(0), images(2), WIDE.starts[2]
    assert draft[:, :kept].equal(whole[:, :kept])
    assert whole[:, kept:].any()
    assert not draft[:, kept:].any()
    assert told[-1] == (2, 2, "scales")
    with pytest.raises(ValueError, match="at most 3 can be skipped"):
        images(4)


def test_images_stay_whole_where_the_document_may_go_on_or_their_scales_are_scored():
    model, sampling = make_model(), SamplingOptions(skipped_scales=2)
    story = Request(seed=0, context=CONTEXTS[1], schedule=WIDE, until_end=True, max_text=1)
    (first, *_), (draft,) = generate(model, [story, replace(story, until_end=False)], sampling)
    assert (first.scales, draft.scales) == (None, 2)
    with pytest.raises(ValueError, match="at most 1 can be skipped"):
        generate(model, [Request(seed=0, schedule=WIDE, scored_scales=3)], sampling)
