"""Every aspect ratio of every level is written: the 41 rows of Table 14 at 256, 512 and 1024 pixels."""

from __future__ import annotations

import re
from itertools import product
from pathlib import Path

import pytest
import torch
from documents import CODES, TEXTS, make_model, score, score_through_cache, text
from torch import Tensor

from nextscale.model.scales import table14
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

LEVELS = {256: 12, 512: 16, 1024: 18}
"""Scales of each level."""
WIDEST, SQUARE, TALLEST = 0, 20, 40
"""Rows of the table: 1:4, 1:1 and 4:1."""


def printed_rows(scales: int) -> list[list[tuple[int, int]]]:
    """The first grids of each row of the table as the paper prints it."""
    table = Path(__file__).parents[1] / "table14.txt"
    return [
        [(int(height), int(width)) for height, width in re.findall(r"\((\d+),(\d+)\)", line)[:scales]]
        for line in table.read_text(encoding="utf-8").splitlines()
    ]


@pytest.fixture(scope="module")
def model() -> NextScaleTransformer:
    """One layer with two heads of 8: what an image costs is nearly all attention."""
    return make_model(layers=1, hidden=16, heads=2, kv_heads=1, intermediate=16)


@pytest.mark.integration
@pytest.mark.parametrize("level", [256, *(pytest.param(n, marks=pytest.mark.chaos) for n in (512, 1024))])
def test_an_image_of_every_row_has_the_codes_of_its_grids(model: NextScaleTransformer, level: int) -> None:
    """One request for each row, in one call."""
    scales = LEVELS[level]
    requests = [Request(seed=n, context=(text(3),), schedule=row) for n, row in enumerate(table14(scales))]
    parts = [part for parts in generate(model, requests, SamplingOptions(guidance=1.0)) for part in parts]
    rows = printed_rows(scales)
    assert len(parts) == len(rows) == 41
    for part, grids in zip(parts, rows, strict=True):
        assert isinstance(part, ImagePart)
        assert len(part.targets) == sum(height * width for height, width in grids)
        assert (part.schedule.height, part.schedule.width) == (16 * grids[-1][0], 16 * grids[-1][1])
        assert set(part.targets) == set(range(CODES))


@pytest.mark.parametrize(
    ("level", "row"),
    [
        *product([256], (WIDEST, SQUARE, TALLEST)),
        (512, WIDEST),
        *(pytest.param(512, row, marks=pytest.mark.chaos) for row in (SQUARE, TALLEST)),
        *(pytest.param(1024, row, marks=pytest.mark.chaos) for row in (WIDEST, SQUARE, TALLEST)),
    ],
)
@torch.no_grad()
def test_cached_logits_are_those_of_the_full_pass(model: NextScaleTransformer, level: int, row: int) -> None:
    """Over all scales of random codes, so the likeliest codes are the same but for ties.

    Control: after another prompt the logits of every scale are others, those of the last, too.
    """
    schedule = table14(LEVELS[level])[row]
    codes = torch.randint(CODES, (1, schedule.tokens), generator=torch.Generator().manual_seed(row))
    cached = score_through_cache(model, [[text(3)]], schedule, codes)[0]
    part, found = ImagePart(schedule, codes[0].numpy(), codes[0].numpy()), cached.split(schedule.lengths)
    torch.testing.assert_close(cached, score(full_pass(model, text(3), part), codes[0]), atol=2e-5, rtol=1e-5)
    others = score(full_pass(model, text(3, seed=1), part), codes[0]).split(schedule.lengths)
    assert min(float((a - b).abs().max()) for a, b in zip(found, others, strict=True)) > 1e-3


def full_pass(model: NextScaleTransformer, prompt: TextPart, part: ImagePart) -> Tensor:
    """Logits [N, V] of an image's codes after a prompt, without a cache."""
    hidden_TE = model.hidden(pack([[prompt, part]], model.config))[-part.schedule.tokens - 1 : -1]
    return model.logits(hidden_TE)[:, TEXTS : TEXTS + CODES]
