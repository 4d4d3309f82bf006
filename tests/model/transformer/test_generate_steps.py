"""A step of generation: its chunks, the shapes that a CUDA graph would record, and stopping early."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from documents import CONFIG, SINGLE, SMALL, WIDE, image, make_model, text
from tests.model.pretend_gpu import pretend_gpu
from torch import Tensor

from nextscale.model.memory import MemoryCounter
from nextscale.model.scales import square
from nextscale.model.transformer.generation import chunks, kv_cache, replay
from nextscale.model.transformer.generation.generate import generate, generate_indices
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer

LONG = (image(SMALL, 3, loss=False), text(60, 1, loss=False))
CONTEXTS = [LONG, (text(5, loss=False),), LONG]
SAMPLING = SamplingOptions(guidance=3.0, image_guidance=1.5, temperature=0.9)
GREEDY = TextSampling(top_k=1)
EXTRAS = ("position", "neighbours", "source", "prompt")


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


@pytest.mark.parametrize(
    "sampling", [SAMPLING, SamplingOptions(guidance=1.0, final_guidance=3.0)], ids=["edit", "rising from 1"]
)
def test_chunks_sample_the_distribution_of_one_full_pass(sampling, monkeypatch):
    model = make_model(input_features="accumulated", residual_convolutions=2)
    whole, _ = scored(model, sampling)
    in_smallest_chunks(monkeypatch)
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


@pytest.fixture
def compiled_steps(monkeypatch):
    """Send every step through `torch.compile` without graph breaks, and list the kinds that it has traced."""
    traced, compiled, run = [], {}, replay.Workspace.run

    def compile_and_run(workspace, model, name, positions, step, *inputs):
        def backend(graph, _inputs):
            traced.append(getattr(step, "func", step).__name__)
            return graph

        if name not in compiled:
            compiled[name] = torch.compile(
                lambda f, *x: f(*x), backend=backend, fullgraph=True, dynamic=False
            )
        return run(
            workspace, model, name, positions, partial(compiled[name], step), *(x.clone() for x in inputs)
        )

    with monkeypatch.context() as patch, torch._dynamo.config.patch(recompile_limit=64):
        patch.setattr(replay.Workspace, "run", compile_and_run)
        # The compiled attention masks a window, as on a GPU, so the cache must not hold NaNs.
        patch.setattr(Tensor, "new_empty", Tensor.new_zeros)
        yield traced
    torch.compiler.reset()


@pytest.mark.integration
@pytest.mark.parametrize("options", [{}, {"passes": 2, "extra_inputs": EXTRAS}], ids=["paper", "small"])
def test_each_step_compiles_whole_and_once_for_all_prompts_and_positions(options, request):
    model, schedule = make_model(layers=1, **options), square([1, 2], cell=4)

    def write(*lengths, samples=1):
        contexts = [
            (image(SMALL, length, loss=False), text(length, length, loss=False)) for length in lengths
        ]
        requests = [Request(seed=0, context=one, schedule=schedule, scored_scales=2) for one in contexts]
        images = [part for (part,) in generate(model, requests * samples)]
        (words,) = generate(model, [replace(requests[0], images=0, text_first=True, max_text=6)], text=GREEDY)
        return np.concatenate(
            [*(np.append(one.targets, one.log_probabilities) for one in images), words[0].ids]
        )

    expected = write(3, 8), write(11, 5)
    traced = request.getfixturevalue("compiled_steps")
    np.testing.assert_allclose(write(3, 8), expected[0], atol=1e-4)
    assert (traced.count("sample_scale"), traced.count("sample_token")) == (2, 1)
    before = len(traced)
    np.testing.assert_allclose(write(11, 5), expected[1], atol=1e-4)
    assert len(traced) == before
    write(3, 8, samples=2)  # Another batch size has other shapes, which the count notices.
    assert len(traced) > before


def test_a_failing_compiler_gives_the_plain_result_with_one_warning(monkeypatch):
    def fail(_graph, _inputs):
        raise OSError("no C compiler")

    model, compile_ = make_model(), torch.compile
    expected = scored(model)
    monkeypatch.setattr(torch, "compile", lambda function, **options: compile_(function, backend=fail))
    replay.compile_generation(model)
    with pytest.warns(UserWarning, match="without the compiler") as warned:
        found = scored(model)
    assert len(warned) == 1
    np.testing.assert_array_equal(found, expected)


def test_a_cache_without_any_slack_gives_the_same_codes_on_a_cpu_and_on_a_gpu(monkeypatch):
    """The padding of a context then reaches beyond the end of its row."""
    codes, expected = scored(make_model(layers=1), schedule=SINGLE)
    monkeypatch.setattr(kv_cache, "WINDOW", 1)
    with pretend_gpu():
        results = [scored(make_model(layers=1).to(device), schedule=SINGLE) for device in ("cpu", "cuda")]
    for found in results:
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
