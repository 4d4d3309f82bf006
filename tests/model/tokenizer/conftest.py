"""A small tokenizer and images for the tests."""

from __future__ import annotations

from copy import deepcopy
from functools import cache

import pytest
import torch
from tokenizer_images import random_images
from torch import Tensor

from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.codebook import initialize_codebook


@pytest.fixture
def schedule() -> ScaleSchedule:
    """Grids 1, 2, 3, 4 of cells of 16 pixels."""
    return square([1, 2, 3, 4], cell=16)


@pytest.fixture
def images(schedule: ScaleSchedule) -> Tensor:
    """Eight images of the schedule's size."""
    return random_images(schedule, 8, seed=1)


@pytest.fixture
def tokenizer(schedule: ScaleSchedule) -> ImageTokenizer:
    """The tiny preset with its codebook fitted to the images, ready to encode."""
    return deepcopy(_fitted(schedule))


@cache
def _fitted(schedule: ScaleSchedule) -> ImageTokenizer:
    tokenizer, images = ImageTokenizer(TokenizerConfig.preset("tiny")), random_images(schedule, 8, seed=1)
    initialize_codebook(tokenizer, images, schedule, torch.Generator().manual_seed(0))
    return tokenizer.eval()
