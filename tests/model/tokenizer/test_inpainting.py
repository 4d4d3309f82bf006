"""Inpainting at its two ends, for every kind of quantiser: the encoder's codes, or the drawn ones."""

from dataclasses import replace

import pytest
import torch

from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.inpainting import Inpainting

TINY = TokenizerConfig.preset("tiny")
SCHEDULE = ScaleSchedule("wide", ((1, 1), (1, 2), (2, 3)), TINY.stride)


@pytest.mark.parametrize(
    "changes", [{"unit_codes": True}, {"unit_codes": False, "semantic_width": 0, "residual_convolutions": 2}]
)
def test_nothing_masked_encodes_the_image_and_everything_masked_keeps_what_is_drawn(changes):
    tokenizer, generator = ImageTokenizer(replace(TINY, **changes)).eval(), torch.Generator().manual_seed(0)
    image_1CHW = torch.rand(1, 3, SCHEDULE.height, SCHEDULE.width, generator=generator) * 2 - 1
    drawn_N = torch.randint(TINY.codebook_size, (SCHEDULE.tokens,), generator=generator)

    def revised(masked):
        revise = Inpainting(tokenizer, image_1CHW, torch.full(image_1CHW.shape[2:], masked), SCHEDULE)
        codes_N = drawn_N[:0]
        for drawn_L in drawn_N.split(SCHEDULE.lengths):
            codes_N = torch.cat([codes_N, revise(codes_N, drawn_L)])
        return codes_N.tolist()

    assert revised(0.0) == tokenizer.encode(image_1CHW, SCHEDULE)[0].tolist() != drawn_N.tolist()
    assert revised(1.0) == drawn_N.tolist()
