"""The inputs of images, against a reference that uses torch's own resizing for one scale after another."""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CODES, SINGLE, SMALL, WIDE, image, make_model, text
from tests.model.pretend_gpu import pretend_gpu
from torch.nn.functional import gelu, interpolate, pad, unfold

from nextscale.model.residual_convolutions import convolve
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.transformer.sequence.layout import ImagePart, pack
from nextscale.model.transformer.sequence.passes import describe_passes

EXTRAS = ("position", "neighbours", "source", "prompt")
TALL = ScaleSchedule("tall", ((1, 1), (3, 2), (4, 2), (7, 3)), cell=4)
DOCUMENTS = [
    [text(3), image(WIDE)],
    [image(TALL, 1, loss=False), text(2), image(WIDE, 2)],
    [image(TALL, 3, loss=False), image(WIDE, 4)],
    [text(2), replace(image(SMALL, 5), scales=2)],
    [text(1), replace(image(SMALL, 6), scales=1)],
    [text(4), image(TALL, 7), image(SMALL, 8, loss=False), image(SINGLE, 9, loss=False)],
    [text(5), image(WIDE, 10)],
]


def list_maps(visual, schedule, codes_IN):
    """Return each scale's map of code embeddings, and the sum of the maps up to each scale."""
    rows = visual.codebook(codes_IN).mT.split(schedule.lengths, dim=2)
    maps = [one.unflatten(2, grid) for one, grid in zip(rows, schedule.grids, strict=True)]
    filters = visual.filters.weight if visual.filters else None
    added = [
        convolve(interpolate(one, schedule.grids[-1], mode="bicubic"), filters, number, len(maps))
        for number, one in enumerate(maps)
    ]
    return maps, torch.stack(added).cumsum(0)


def contrast(features):
    windows = unfold(pad(features, (1, 1, 1, 1), mode="replicate"), 3)
    return (windows - features.flatten(2).repeat_interleave(9, dim=1)).mT


def embed_block(model, group, scale):
    visual, extra, grid = model.visual, model.visual.extra or {}, group.schedule.grids[scale - 1]
    maps, sums = list_maps(visual, group.schedule, group.inputs_IN)
    read = scale - 2 if group.mode == "shifted" else scale - 1
    own = so_far = interpolate(sums[read], grid, mode="area")
    if group.mode != "final" and model.config.input_features == "residual":
        own = interpolate(maps[read], grid, mode="bicubic")
    inputs = visual.connect(gelu(visual.widen(own.flatten(2).mT)))
    if extra:
        centres = torch.cartesian_prod(*((torch.arange(side) + 0.5) / side for side in grid))
        angles = (math.pi * centres[..., None] * torch.arange(1, 17)).flatten(1)
        inputs = inputs + extra["position"](torch.cat([angles.sin(), angles.cos()], 1))
        inputs = inputs + extra["neighbours"](contrast(own))
    if group.source:
        source = interpolate(list_maps(visual, *group.source)[1][-1], grid, mode="area")
        inputs = inputs + extra["source"](torch.cat([(source - so_far).flatten(2).mT, contrast(source)], 2))
    if visual.passes and group.mode == "shifted":
        passes = torch.from_numpy(describe_passes(grid, model.config.passes))
        earlier = unfold(maps[scale - 1], 5, padding=2).mT * passes[:, :25].repeat(1, own.shape[1])
        parts = [unfold(own, 3, padding=1).mT, earlier, passes.expand(len(own), -1, -1)]
        inputs = inputs + visual.passes(torch.cat(parts, 2))
    return inputs


def embed_plainly(model, groups):
    visual, width, found = model.visual, model.config.hidden, []
    for group in groups:
        angles = len(group.schedule.grids) * 10_000.0 ** -(torch.arange(0, width, 2) / width)
        count = visual.scale_count(torch.cat([angles.sin(), angles.cos()]) / visual.count_divisor)
        last, labels = group.scales or len(group.schedule.grids), visual.scale.weight + count
        scales = range({"shifted": 2, "native": 1, "final": last}[group.mode], last + 1)
        blocks = [embed_block(model, group, scale) + labels[scale - 1] for scale in scales]
        boi, eoi = visual.markers.weight[:, None, None].expand(-1, len(group.inputs_IN), -1, -1)
        found.append(torch.cat([boi + labels[0], *blocks, eoi], 1).flatten(0, 1))
    return torch.cat(found)


def differentiate(model, inputs):
    model.zero_grad()
    inputs.backward(torch.randn(inputs.shape, generator=torch.Generator().manual_seed(0)).to(inputs.device))
    weights = model.visual.named_parameters()
    return {"inputs": inputs.detach().cpu()} | {n: w.grad.cpu() for n, w in weights if "prompt" not in n}


@pytest.mark.parametrize("context_mode", ["shifted", "native", "final"])
@pytest.mark.parametrize("input_features", ["residual", "accumulated"])
@pytest.mark.parametrize(
    "options",
    [{}, {"passes": 4}, {"extra_inputs": EXTRAS, "passes": 16, "residual_convolutions": 2}],
    ids=["plain", "passes", "everything"],
)
def test_inputs_and_gradients_are_those_of_the_reference(context_mode, input_features, options):
    model = make_model(context_mode=context_mode, input_features=input_features, **options)
    groups = pack(DOCUMENTS, model.config).images
    expected = differentiate(model, embed_plainly(model, groups))
    assert all(one.any() for name, one in expected.items() if options.get("passes") != 4 or name == "inputs")
    torch.testing.assert_close(differentiate(model, model.visual(groups)), expected, atol=1e-4, rtol=1e-4)


def test_a_gpu_computes_the_same_without_waiting():
    model = make_model(extra_inputs=EXTRAS, passes=4, residual_convolutions=2)
    batch = pack(DOCUMENTS, model.config)
    expected = differentiate(model, model.embed(batch))
    model.zero_grad()
    with pretend_gpu() as gpu:
        model.to("cuda")
        gpu.waits.clear()
        inputs = model.embed(batch.to("cuda"))
        assert not gpu.waits
        torch.testing.assert_close(differentiate(model, inputs), expected)


@pytest.mark.parametrize(("features", "reaches"), [("residual", False), ("accumulated", True)])
@torch.no_grad()
def test_a_code_reaches_the_next_block_or_all_later_ones_and_the_finest_codes_reach_none(features, reaches):
    model, part = make_model(input_features=features), image(SMALL)

    def find_changes(codes):
        changed = part.inputs.copy()
        changed[codes] = (changed[codes] + 1) % CODES
        before, after = (
            model.embed(pack([[one]], model.config)) for one in (part, replace(part, inputs=changed))
        )
        return [bool(block.any()) for block in (before != after)[1:-1].split([4, 9])]

    assert find_changes(0) == [True, reaches]
    assert find_changes(slice(5, None)) == [False, False]


@torch.no_grad()
def test_the_number_of_scales_is_seen_once_trained():
    model, longer = make_model(), ScaleSchedule("longer", (*SMALL.grids, (4, 4)))

    def embed_boi(schedule):
        return model.embed(pack([[image(schedule)]], model.config))[0]

    assert not torch.allclose(embed_boi(SMALL), embed_boi(longer))
    model.visual.reset_parameters()
    assert torch.equal(embed_boi(SMALL), embed_boi(longer))


@pytest.mark.parametrize(
    "documents", [[], [[image(SINGLE)]], DOCUMENTS], ids=["text", "no cells", "all kinds"]
)
@pytest.mark.parametrize(
    "options", [{}, {"extra_inputs": EXTRAS, "passes": 4, "residual_convolutions": 2}], ids=str
)
def test_every_layer_is_called_once_and_gets_a_gradient_whatever_the_images(documents, options):
    """Processes that share the weights rely on it."""
    model, called = make_model(**options), []
    layers = {name: layer for name, layer in model.visual.named_modules() if hasattr(layer, "weight")}
    for name, layer in layers.items():
        layer.register_forward_hook(lambda *_, name=name: called.append(name))
    model(pack([[text(3)], *documents], model.config)).loss_sum.backward()
    assert sorted(called) == sorted(layers)
    assert all(weight.grad is not None for weight in model.visual.parameters())


def test_neither_images_nor_scales_nor_schedules_add_operators():
    def count(*schedules):
        model = make_model(extra_inputs=EXTRAS, passes=4, input_features="accumulated")
        codes = [np.arange(schedule.tokens) % CODES for schedule in schedules]
        batch = pack(
            [[text(2), ImagePart(s, c, c)] for s, c in zip(schedules, codes, strict=True)], model.config
        )
        with pretend_gpu() as gpu:
            model.to("cuda").embed(batch.to("cuda")).sum().backward()
        return gpu.operators.total()

    assert count(SMALL, SMALL) == count(*[square([1, 2, 3, 4, 6], 8)] * 9) == count(SMALL, WIDE, TALL)
