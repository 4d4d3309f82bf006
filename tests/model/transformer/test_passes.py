"""A scale in several passes: no pass sees its own or later codes, and generation agrees with training."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CODES, CONFIG, SMALL, image, make_model, score, score_through_cache, text
from hypothesis import given
from hypothesis import strategies as st

from nextscale.model.scales import ScaleSchedule, square, table14
from nextscale.model.transformer.generation.generate import Request, generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network import cell_tables
from nextscale.model.transformer.network.adapter import adapted
from nextscale.model.transformer.network.attention import FlexPackedAttention, PackedAttention
from nextscale.model.transformer.network.tiled_attention import TiledAttention, tiles
from nextscale.model.transformer.sequence.layout import ImagePart, allowed, pack
from nextscale.model.transformer.sequence.passes import assign_passes, list_pass_cells

SQUARE = square([1, 2, 4, 8], cell=4)
TALL = ScaleSchedule("tall", ((1, 1), (2, 1), (5, 1), (7, 3)), cell=4)
PROMPT, EDIT = [text(4, loss=False)], [image(SMALL, 3, loss=False), text(3, 1, loss=False)]
OPTIONS = [
    {},
    {"input_features": "accumulated", "context_mode": "final"},
    {"context_mode": "shifted"},
    {"extra_inputs": ("position", "neighbours", "source", "prompt"), "begin_id": 5},
]


@torch.no_grad()
def training_logits(model, context, schedule, inputs):
    """Return the logits [N, V] of an image's codes in one forward pass over the whole document."""
    batch = pack([[*context, ImagePart(schedule, inputs, inputs)]], model.config)
    return model.code_logits(model.hidden(batch)[batch.scale_T > 0])


def list_steps(schedule, passes):
    """Return, for each code of an image, the number of the forward call that generates it: [N]."""
    by_scale = [assign_passes(grid, passes) for grid in schedule.grids]
    starts = np.cumsum([0, *(one.max() + 1 for one in by_scale)])
    return np.concatenate([start + one for start, one in zip(starts, by_scale, strict=False)])


def test_small_grids_get_fewer_passes():
    assert [len(list_pass_cells((side, side), 16)) for side in (1, 2, 3, 4, 6, 8, 16)] == [
        1,
        2,
        2,
        4,
        4,
        8,
        16,
    ]
    assert assign_passes((2, 4), 2).tolist() == [0, 1, 0, 1, 1, 0, 1, 0]
    assert assign_passes((4, 4), 16)[:8].tolist() == [0, 2, 0, 2, 3, 1, 3, 1]


@given(
    st.sampled_from([grid for one in table14(18) for grid in one.grids] + [(1, 64)]),
    st.sampled_from([1, 2, 4, 8, 16]),
)
def test_the_passes_of_every_aspect_ratio_cover_each_cell_once(grid, most):
    cells = list_pass_cells(grid, most)
    assert 1 <= len(cells) <= most
    assert all(map(len, cells))
    assert np.array_equal(np.sort(np.concatenate(cells)), np.arange(grid[0] * grid[1]))


@pytest.mark.parametrize("passes", [0, 3, 32])
def test_other_numbers_of_passes_are_refused(passes):
    with pytest.raises(ValueError, match=r"passes must be one of \(1, 2, 4, 8, 16\)"):
        replace(CONFIG, passes=passes)


def find_leaks(model, schedule):
    """Return the calls whose codes change the logits of the same or an earlier call."""
    codes_N, steps_N = image(schedule).inputs, list_steps(schedule, model.config.passes)
    before_NV, leaks = training_logits(model, EDIT, schedule, codes_N), []
    for step in range(steps_N.max()):
        changed_N = np.where(steps_N >= step, (codes_N + 1) % CODES, codes_N)
        differs_N = (training_logits(model, EDIT, schedule, changed_N) != before_NV).any(dim=1).numpy()
        assert differs_N[steps_N == step + 1].any(), "the next call must depend on these codes"
        leaks += [step] if differs_N[steps_N <= step].any() else []
    return leaks


@pytest.mark.parametrize("schedule", [SQUARE, TALL], ids=lambda one: one.name)
@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_the_codes_of_a_pass_change_only_later_logits(schedule, options):
    assert find_leaks(make_model(passes=8, **options), schedule) == []


def test_a_leak_through_the_mask_or_through_the_inputs_would_be_found(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(
            "nextscale.model.transformer.sequence.layout.assign_passes",
            lambda grid, _: assign_passes(grid, 1),
        )
        assert find_leaks(
            make_model(passes=8, max_positions=999), SQUARE
        )  # Layouts are cached by configuration.
    describe = cell_tables.describe_passes
    monkeypatch.setattr(cell_tables, "describe_passes", lambda *key: describe(*key) * 0 + 1)
    assert find_leaks(make_model(passes=8, max_positions=998), SQUARE)


@pytest.mark.parametrize("schedule", [SQUARE, TALL], ids=lambda one: one.name)
@pytest.mark.parametrize("options", OPTIONS, ids=str)
@torch.no_grad()
def test_cached_logits_are_those_of_training(schedule, options):
    model, codes_N = make_model(passes=8, **options), image(schedule).inputs
    cached_BN = score_through_cache(model, [PROMPT, EDIT], schedule, [codes_N] * 2)
    for cached_N, context in zip(cached_BN, (PROMPT, EDIT), strict=True):
        expected_N = score(training_logits(model, context, schedule, codes_N), codes_N)
        torch.testing.assert_close(cached_N, expected_N, atol=2e-5, rtol=1e-4)


@pytest.mark.parametrize("has_adapter", [False, True])
@torch.no_grad()
def test_guided_samples_have_the_probabilities_that_grpo_computes(has_adapter):
    model = make_model(
        passes=8,
        input_features="accumulated",
        **({"prefix_scales": 3, "prefix_rank": 2} if has_adapter else {}),
    )
    sampling = SamplingOptions(guidance=3.0, final_guidance=1.5, image_guidance=1.2, temperature=0.9)
    requests = [
        Request(seed=n, context=one, schedule=SQUARE, scored_scales=3) for n, one in enumerate((PROMPT, EDIT))
    ]
    images = [parts[0] for parts in generate(model, requests, sampling)]
    codes_BN = np.stack([one.targets for one in images])
    with adapted(model):
        scores_BPV = code_log_probabilities(model, [PROMPT, EDIT], codes_BN, SQUARE, sampling, 3)
    scored_BP = scores_BPV.gather(2, torch.from_numpy(codes_BN[:, :21, None]))[..., 0]
    drawn_BP = torch.from_numpy(np.stack([one.log_probabilities for one in images]))
    torch.testing.assert_close(drawn_BP, scored_BP, atol=1e-4, rtol=1e-4)
    assert np.array_equal(generate(model, requests[1:], sampling)[0][0].targets, codes_BN[1])


def test_later_passes_are_conditioned_on_revised_and_given_codes():
    """Inpainting mixes a drawn code with the image's, so it must be applied exactly once to each cell."""
    model, prefix = make_model(passes=8), [3, 4, 5]
    request = Request(
        seed=0,
        context=PROMPT,
        schedule=SQUARE,
        prefix=prefix,
        revise=lambda _, drawn_L: (drawn_L + 1) % CODES,
    )
    ((written,),) = generate(model, [request], SamplingOptions(guidance=1.0, top_k=1))
    likeliest_N = training_logits(model, PROMPT, SQUARE, written.targets).argmax(dim=1)
    assert written.targets.tolist() == [*prefix, *((likeliest_N[3:] + 1) % CODES).tolist()]


DOCUMENTS = [[*EDIT, image(SQUARE), text(2)], [text(3), image(TALL, 1)]]


def test_tiles_follow_the_mask_of_passes_and_cost_the_same():
    batch, computed = pack(DOCUMENTS, replace(CONFIG, passes=8)), []
    rule_TT = allowed(batch.document_T, batch.step_T)
    found_TT = torch.zeros_like(rule_TT)
    for tile in tiles(batch):
        found_TT[tile.queries, tile.keys] = True
        computed.append((tile.queries, tile.keys))
        if tile.mask_q1q is not None:
            found_TT[tile.queries, tile.queries] = tile.mask_q1q[:, 0] == 0
    assert torch.equal(found_TT, rule_TT)
    plain = pack(DOCUMENTS, CONFIG)
    assert computed == [(tile.queries, tile.keys) for tile in tiles(plain)]
    assert rule_TT.sum() < allowed(plain.document_T, plain.step_T).sum()


@pytest.mark.integration
@torch.no_grad()
def test_flex_attention_and_tiles_agree_with_the_plain_mask():
    batch = pack(DOCUMENTS, replace(CONFIG, passes=8))
    heads = torch.randn(3, len(batch.step_T), 2, 16, generator=torch.Generator().manual_seed(0))
    expected_THD = PackedAttention(batch)(0, *heads)
    torch.testing.assert_close(FlexPackedAttention(batch)(0, *heads), expected_THD, atol=1e-5, rtol=1e-4)
    tiled_THD = TiledAttention.apply(*heads, list(tiles(batch)))
    torch.testing.assert_close(tiled_THD, expected_THD, atol=1e-5, rtol=1e-4)
    assert not torch.allclose(PackedAttention(pack(DOCUMENTS, CONFIG))(0, *heads), expected_THD, atol=1e-3)


def test_a_trained_model_can_get_passes_learn_them_and_lose_them(tmp_path):
    plain = make_model()
    model = plain.with_passes(4, seed=0).train()
    batch = pack(DOCUMENTS, model.config)
    assert torch.equal(model.embed(batch), plain.embed(pack(DOCUMENTS, plain.config)))
    model(batch).loss_sum.backward()
    assert model.visual.passes[-1].weight.grad.any()
    model.zero_grad()
    model(pack([[text(5)]], model.config)).loss_sum.backward()
    assert model.visual.passes[0].weight.grad is not None, "all processes must reduce the same gradients"

    model.save_pretrained(tmp_path / "passes")
    assert NextScaleTransformer.from_pretrained(tmp_path / "passes").config.passes == 4
    model.with_passes(1, seed=0).save_pretrained(tmp_path / "plain")
    assert "passes" not in (tmp_path / "plain/config.json").read_text()
    assert (
        NextScaleTransformer.from_pretrained(tmp_path / "plain").state_dict().keys()
        == plain.state_dict().keys()
    )


@pytest.mark.integration
@pytest.mark.parametrize(("passes", "is_coherent"), [(1, False), (2, True)])
def test_only_passes_can_learn_that_the_codes_of_a_scale_agree(passes, is_coherent):
    """Each image's last scale is all 1 or all 2, at random. Independent cells cannot reproduce that."""
    torch.manual_seed(0)
    schedule, model = square([1, 2], cell=4), NextScaleTransformer(replace(CONFIG, passes=passes, layers=1))
    model.set_codebook(torch.randn(CODES, 6))
    both = [np.array([0, *[code] * 4]) for code in (1, 2)]
    batch = pack([[*PROMPT, ImagePart(schedule, codes_N, codes_N)] for codes_N in both], model.config)
    optimizer = torch.optim.Adam(model.parameters(), lr=1e-2)
    for _ in range(60):
        optimizer.zero_grad()
        model(batch).loss_sum.backward()
        optimizer.step()
    requests = [Request(seed=seed, context=PROMPT, schedule=schedule) for seed in range(200)]
    written = generate(
        model.eval(), requests, SamplingOptions(guidance=1.0, temperature=1.0, top_k=0, top_p=1.0)
    )
    # Cells 0 and 3 are the first pass. Where they agree, the second pass can follow them.
    grids = [parts[0].targets[1:] for parts in written if parts[0].targets[1] == parts[0].targets[4]]
    agreeing = np.mean([len(set(grid)) == 1 for grid in grids])
    assert agreeing > 0.9 if is_coherent else agreeing < 0.5
