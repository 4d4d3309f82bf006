"""Estimate the disk space of a transformer's training: its model, and the checkpoints that it keeps."""

from __future__ import annotations

from nextscale.jobs.common.training.checkpoints.writing import KEPT
from nextscale.jobs.plan.estimate.activations import Learner
from nextscale.jobs.plan.estimate.training_memory import count_transformer_parameters
from nextscale.jobs.train.settings import TrainSettings

_WEIGHT_BYTES, _TRAINED_BYTES = 4, 12
"""The bytes of a weight in the model, and of a trained weight with its optimizer state in a checkpoint."""


def estimate_training_bytes(learner: Learner, checkpoints: float) -> float:
    """Return the bytes that a finished training stores, given the number of checkpoints that it keeps."""
    weights = count_transformer_parameters(learner)
    return _WEIGHT_BYTES * weights.whole + _TRAINED_BYTES * weights.learning * checkpoints


def count_checkpoints(settings: TrainSettings) -> float:
    """Return the expected number of checkpoints that a stage keeps. Its length must be given in `steps`."""
    stage = settings.stage
    regular = (
        range(every, stage.steps, every) for every in (stage.checkpoint_every, stage.keep_every) if every
    )
    saved = sorted({stage.steps, *settings.needed}.union(*regular))
    kept = {*saved[-KEPT:], *filter(settings.keeps, saved)}
    # The best checkpoint of each family is kept too. It is an earlier one only if the family's held-out loss
    # has stopped falling, which is assumed for one family in four.
    families = len({portion.family for portion in stage.portions.values()}) if stage.packing.held_out else 0
    return len(kept) + min(families / 4, len(saved) - len(kept))
