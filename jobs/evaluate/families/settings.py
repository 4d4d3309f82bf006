"""Define the recipe's section `family_evaluation`, and the settings of its job."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.train.settings import TrainSettings
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level


class FamilyEvaluation(Section):
    """Each family's held-out loss, and the results for held-out examples: docs/reference/evaluation.md."""

    documents: int = Field(default=256, ge=1, le=8192)
    """The maximum number of held-out documents of each family on which the loss is measured."""
    examples: int = Field(default=8, ge=1, le=1000)
    """The number of these documents for which the model generates a result. A sheet shows the first eight."""
    encoder: Annotated[str | None, Weights()] = "facebook/dinov2-small"
    """The encoder that measures how similar a result is to its target: DINOv2, SigLIP or CLIP.

    With null, only the pixels are compared.
    """
    compare_with_start: bool = False
    """Whether the model from before the first stage also generates each example, with the same seed.

    The summary then says whether the results got better. It doubles the time to generate them.
    """
    threads: int = Field(default=2, ge=1)
    """The number of CPU threads. It affects the last digits of the scores."""


class FamilyEvaluationSettings(Section):
    """The settings of the job `evaluation/<stage>/families`.

    Its inputs are `training/<stage>`, `packs/<stage>`, both tokenizers, and the stage's curated datasets.
    """

    family_evaluation: FamilyEvaluation
    sampling: Sampling
    level: Level
    first: TrainSettings
    """The settings of the first stage that the model went through, which determine its initial weights."""
    training_seed: int
    datasets: list[str]
    """The keys of the curated datasets that the stage trains on."""
