"""Define the description of an asset (`Step`), and the amount of work that building it takes (`Work`)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from nextscale.jobs.plan.estimate.networks import Pass
from nextscale.jobs.plan.estimate.rates import Amounts, Observed
from nextscale.jobs.train.readings import ReadingReport


@dataclass(frozen=True)
class Step:
    """The properties of an asset that are needed to estimate its work. See `JobAsset` for the fields."""

    key: str
    job: str
    """The module name of the asset's job, relative to `jobs`."""
    inputs: tuple[str, ...]
    """The keys of the upstream assets from which this asset's records come."""
    settings: Any
    levels: tuple[str, ...]
    by_drop: bool
    only_decides: bool
    writes_documents: bool
    gpus: float | None
    shares_images: bool = False
    """Whether the asset refers to the images in its inputs' documents, instead of copying them."""
    observed: Observed | None = None
    """The costs per record that the home's runs have measured for the asset, if there are any."""
    sampled_keep_rate: float | None = None
    """The records that the asset outputs per input record, in a sample of the source, if it was sampled."""


@dataclass(frozen=True)
class Work:
    """The amount of work needed to build one asset, independent of the hardware."""

    step: Step
    records: float = 0
    megapixels: float = 0
    """The total size of the images that the asset decodes."""
    tokens: float = 0
    bytes: float = 0
    """The bytes that the asset adds to the home, including its caches."""
    passes: tuple[tuple[float, Pass], ...] = ()
    """The network passes that the asset runs, as (number of repetitions, cost of one pass) pairs."""
    answers: float = 0
    """The number of answers that the asset requests from a vision-language model."""
    jobs: float = 1
    """The number of jobs, one for each partition."""
    workers: float = 1
    """The maximum number of workers that can share one job."""
    threads: int = 1
    is_training: bool = False
    note: str = ""
    core_seconds: float = 0
    """The CPU core-seconds needed in addition to the job's measured rate and its network passes."""
    in_order: bool = False
    """Whether the partitions' jobs must run one after another."""
    readings: ReadingReport | None = None
    """How often a training with `readings` reads each family."""
    steps: int = 0
    """The number of optimizer steps, if the asset trains a stage of the transformer."""
    megabytes: float = 0
    """The total size of the files that the asset reads."""
    extras: tuple[tuple[str, Amounts], ...] = ()
    """The parts of the job that depend on its settings, such as cropping, with the keys of their rates."""
    inputs: float = 0
    """The number of records in the asset's inputs, at all levels, to which an `Observed` rate applies."""
    shards: float = 0
    """The number of work units, if the asset has one for each shard of the source."""
    scratch_bytes: float = 0
    """The bytes that the job writes and removes again."""

    @property
    def amounts(self) -> list[tuple[str, Amounts]]:
        """The key of each rate that applies to this work, with the amounts to which it applies."""
        return [(self.step.job, Amounts(self.records, self.megabytes, self.megapixels)), *self.extras]
