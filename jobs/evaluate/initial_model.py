"""Rebuild the model with which a training began, so that an evaluation can compare it with the result."""

from __future__ import annotations

from typing import Any

from nextscale.infra.job import JobSpec
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.train.settings import TrainSettings
from nextscale.jobs.train.start import start_model
from nextscale.model.transformer.model import NextScaleTransformer


def load_initial_model(
    spec: JobSpec[Any], first: TrainSettings, seed: int, packs: str, trained: NextScaleTransformer
) -> NextScaleTransformer:
    """Build the initial model of the first stage, on the trained model's device and in its dtype.

    Args:
        spec: the evaluation's job, which must have the input `tokenizer/joint`.
        first: the settings of the first stage that the trained model went through.
        seed: the seed of that stage's training.
        packs: the folder of packs with the vocabulary that the stage used.
        trained: the trained model.
    """
    # A stage without a learning rate leaves a base model in the chat format that the model knows.
    untrained = first.model_copy(update={"stage": first.stage.model_copy(update={"learning_rate": 0})})
    inputs = {"tokenizer/joint": spec.inputs["tokenizer/joint"], f"packs/{first.stage_name}": [packs]}
    model = start_model(Task(spec.output, seed, inputs, untrained, spec.fingerprint), None)
    return model.to(trained.lm_head.weight.device, trained.lm_head.weight.dtype).eval()
