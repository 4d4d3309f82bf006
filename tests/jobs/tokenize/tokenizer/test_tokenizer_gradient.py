"""Micro-batches and gradient checkpointing give the gradient of the whole batch."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest
import torch

from nextscale.jobs.tokenize.tokenizer.gradient import GradientAccumulator
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerShared
from nextscale.model.levels import Level
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.gradient_checkpointing import checkpoint_blocks
from nextscale.model.tokenizer.losses import LossWeights, PatchDiscriminator, TokenizerLoss

(SCHEDULE,) = Level(schedule=[1, 1, 1, 2], cell=16).schedules()
IMAGES = torch.rand(5, 3, 32, 32, generator=torch.Generator().manual_seed(0)) * 2 - 1


def step(at_once=5, images=IMAGES, judged=True, checkpointing=False, alone=False, vision="siglip2"):
    """The losses, the use of codes and the gradient."""
    tokenizer = ImageTokenizer(replace(TokenizerConfig.preset("tiny"), vision=vision))
    teacher = copy.deepcopy(tokenizer.semantic_encoder)
    losses = TokenizerLoss(tokenizer, LossWeights(), teacher, decoder_alone=alone)
    if checkpointing:
        checkpoint_blocks(tokenizer)
    torch.manual_seed(0)
    judge = PatchDiscriminator(channels=4) if judged else None
    found, _ = GradientAccumulator(losses, 0.5).compute(
        images, SCHEDULE, lambda: torch.Generator().manual_seed(1), judge, at_once
    )
    gradient = torch.cat([one.grad.flatten() for one in tokenizer.parameters() if one.requires_grad])
    return {name: loss.item() for name, loss in found.items()}, tokenizer.code_use, gradient


def distance(found, expected):
    return (found - expected).norm() / expected.norm()


@pytest.mark.integration
@pytest.mark.parametrize(("judged", "alone"), [(True, False), (False, False), (True, True)])
def test_uneven_micro_batches_give_what_the_whole_batch_does(judged, alone):
    whole, parts = (step(at_once, judged=judged, alone=alone) for at_once in (5, 2))
    assert list(parts[0]) == list(whole[0])
    assert parts[0] == pytest.approx(whole[0], rel=1e-4)
    assert parts[1].equal(whole[1])
    assert distance(parts[2], whole[2]) < 1e-4


@pytest.mark.integration
def test_a_discriminator_that_saw_only_micro_batches_would_give_another_gradient():
    naive = sum(len(part) / 5 * step(images=part)[2] for part in IMAGES.split(2))
    assert distance(naive, step()[2]) > 1e-2


@pytest.mark.parametrize("vision", ["siglip2", "dinov2"])
def test_checkpointing_changes_nothing(vision):
    plain, checkpointed = (step(checkpointing=on, vision=vision) for on in (False, True))
    assert checkpointed[0] == plain[0]
    assert distance(checkpointed[2], plain[2]) < 1e-6


def test_micro_batches_have_as_many_pixels_at_every_level_but_at_least_one_image():
    shared = TokenizerShared(preset="tiny", level="a", batch_size=256, workers=8, micro_batch=8)
    assert [shared.at_once(images, 8) for images in (256, 64, 16)] == [8, 2, 1]
    assert shared.model_copy(update={"micro_batch": 99}).at_once(256, 8) == 32
