"""Define the facts about the machines, the data and the base model from which a recipe is resolved."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from nextscale.assets.home.history.layers import Recommendations
from nextscale.infra.errors import UserError
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.recipe.exported_model import ExportedModel
from nextscale.jobs.recipe.fit_section import FitConditions


@dataclass(frozen=True)
class Machines:
    """The properties of the machines on which the rules of a fit depend."""

    device: Literal["cpu", "cuda"] | None
    """The device of the trainings, or None if it is unknown."""
    gpus: int = 0
    """The number of GPUs, including GPUs that an autoscaler can add. It is 0 if it is unknown."""
    cores: int = 1
    """The number of cores of the smallest machine."""
    is_cluster: bool = False
    has_remote_gpus: bool = False
    """Whether a job gets the GPUs only if it asks for them with `device: cuda`."""
    has_bf16: bool = False
    lacks_raft: bool = False
    """Whether the recipe's videos need RAFT's published weights, and a machine cannot get them."""
    problem: UserError | None = None
    """The reason why a cluster's machines are unknown. A fit for unknown machines must not be stored."""

    @property
    def is_one_cpu(self) -> bool:
        """Whether a single machine without a GPU runs the recipe."""
        return self.device == "cpu" and not self.is_cluster

    def meet(self, when: FitConditions) -> bool:
        """Return whether the machines meet a rule's conditions on the hardware."""
        return (
            when.device in (None, self.device)
            and when.cluster in (None, self.is_cluster)
            and self.gpus >= (when.min_gpus or 0)
            and (self.has_remote_gpus or not when.remote_gpus)
            and (self.has_bf16 or not when.cpu_bf16)
            and (self.lacks_raft or not when.raft_unavailable)
        )


type ExportedModels = Mapping[str, ExportedModel | UserError]
"""Each exported model that a recipe names, or the error that kept it from being read."""


@dataclass(frozen=True)
class Facts:
    """Everything outside a recipe's layers on which its values depend.

    The fields from `machines` on take time to measure. They keep their defaults unless a decision needs them.
    """

    base_models: ExportedModels = field(default_factory=dict)
    recommendations: Recommendations | None = None
    recognised_sources: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """The keys that were recognised from the files of each source without a `kind`, by family."""
    start_names: Mapping[str, str] = field(default_factory=dict)
    """The text of each `start_from` that names a model of the home, and that text with the model's id."""
    dialogue_starts: frozenset[str] = frozenset()
    """The text of each `start_from` that names a model which was trained in chat format."""
    lacks_images: bool = False
    """Whether the image folder that the recipe's file names does not exist."""
    machines: Machines | None = None
    sides: Sequence[int] = ()
    """The shorter side of each image in a sample of the source `t2i`."""
    images: Records = field(default_factory=lambda: Records(count=0))
    """The estimated size of the source `t2i`."""
    records: float = 0
    """The estimated number of records in all sources with images or videos."""
    missing_models: frozenset[str] = frozenset()
    """The models that a rule needs, and that cannot be downloaded."""
