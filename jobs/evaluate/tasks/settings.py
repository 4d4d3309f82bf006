"""Define the recipe's section `task_evaluation`, and the settings of its job."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.train.settings import TrainSettings
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level

TASKS = "tasks"
"""The last part of the asset's key, and the key of the scores in its manifest."""

SOLVED_AT_ONCE = 32
"""The number of examples that are generated as one batch."""


class TaskEvaluation(Section):
    """The scores of all tasks of the synthetic scenes, before and after training.

    See docs/reference/evaluation.md.
    """

    examples: int = Field(default=32, ge=1, le=2000)
    """The number of test examples of each task."""
    edits: list[EditTask] = Field(default=["recolour", "add", "remove", "move"])
    """The kinds of edit to score. Each is a task of its own. Scenes with `one_shape` score both of theirs."""
    threads: int = Field(default=2, ge=1)
    """The number of CPU threads. It affects rounding, which can change a few results."""


class TaskEvaluationSettings(Section):
    """The settings of the job `evaluation/<stage>/tasks`.

    Its inputs are `training/<stage>`, the packs of the first stage, and both tokenizers.
    """

    task_evaluation: TaskEvaluation
    sampling: Sampling
    level: Level
    first: TrainSettings
    """The settings of the first stage that the model went through, which determine its initial weights."""
    training_seed: int
    one_shape: bool = False
    """Whether the tests show one shape, as the source `t2i` does."""
