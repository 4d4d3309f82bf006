"""Our definition of an asset, without Dagster: a job, its inputs, and its part of the recipe."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, cast

from pydantic import BaseModel

from nextscale.assets.checks import CONSERVATION, FILES_HAVE_RECORDS, UNIQUE_SOURCES, Check
from nextscale.assets.checks.filter_rates import KEEPS_MOST
from nextscale.assets.checks.image_sizes import LARGE_ENOUGH, MEASURED_BY
from nextscale.assets.checks.kept_records import KEEPS_RECORDS, NOT_EMPTY
from nextscale.assets.partitions import SEPARATOR, Partitioning
from nextscale.infra import storage
from nextscale.infra.document import Family
from nextscale.infra.job import Resources
from nextscale.infra.manifest import digest, fingerprint
from nextscale.jobs.fingerprints.places import as_compared
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.vlm.settings import Asked

_FILTER = ("t2i/selected", "t2i/captioned")
"""Stages that apply the user's limits, besides those with `scores`."""


@dataclass(frozen=True)
class JobAsset:
    """An asset made by a job."""

    key: str
    group: str
    job: str
    area: str
    """Folder below the home."""
    inputs: tuple[str, ...]
    """Keys of the assets it is made from."""
    settings: Callable[[Recipe, str | None], BaseModel]
    """Maps the recipe and the partition to the job's settings."""
    description: str
    partitioning: Partitioning = "none"
    family: Family = "t2i"
    """The family whose drops it is partitioned by."""
    levels: tuple[str, ...] = ()
    """Levels it is partitioned by."""
    drops: Sequence[str] | None = None
    """For an asset that is not partitioned by drop: the drops it reads. None reads all, and so it does with
    the families of which it names none."""
    earlier_drops: bool = False
    """Whether it also reads its own outputs for earlier drops."""
    records_from: tuple[str, ...] = ()
    """Inputs whose kept records it accounts for: each is kept, rejected or errored here."""
    levels_read: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """For an unpartitioned asset that reads tokens: the levels it reads, by input."""
    checks: tuple[Check, ...] = ()
    only_decides: bool = False
    """Whether it reads nothing but stored measures, so that other settings are cheap to try out."""
    tokens: str = ""
    """The name for the tokens of its documents; empty if it publishes no curated documents."""
    has_images: bool = True
    """For an asset with such a name: whether its documents have images. Texts need no image tokenizer."""
    thresholds: Mapping[str, Any] = field(default_factory=dict)
    """Settings that do not affect the output, as pydantic's `exclude`: those that only checks read, or that
    only affect speed."""
    at_launch: tuple[str, frozenset[str]] | None = None
    """A section of the settings, and those in it that people may change when they launch a run. They must be
    among `thresholds`."""
    resources: Resources = field(default_factory=Resources)
    """What the job may use."""
    version: str = "1"
    """Version of the job's code: raise it when the same inputs and settings give a different output. Outputs
    of earlier versions stay in use until they are rebuilt."""
    corrections: Mapping[str, str] = field(default_factory=dict)
    """What each version corrected, for those who hold outputs of an earlier one: `{"4": "the loss ..."}`."""
    is_import: bool = False
    """Whether it publishes finished weights in place of a training."""

    @property
    def is_training(self) -> bool:
        """Whether it trains weights."""
        return self.area.startswith("checkpoints/") and not self.is_import

    @property
    def earlier_versions(self) -> tuple[str, ...]:
        """The versions before this one, the latest first."""
        return tuple(str(number) for number in range(int(self.version) - 1, 0, -1))

    def is_costly(self, recipe: Recipe, partition: str | None) -> bool:
        """Whether making an output again costs a training, or questions to a model."""
        return self.is_training or _asks_a_model(self.settings(recipe, partition))

    def seed(self, recipe: Recipe) -> int:
        """The seed of its job."""
        return recipe.training_seed if self.group == "training" else recipe.seed

    def compared_settings(self, recipe: Recipe, partition: str | None) -> dict[str, Any]:
        """The settings that determine an output, as JSON values."""
        settings = as_compared(self.settings(recipe, partition), dict(self.thresholds) or None)
        return settings | {"seed": self.seed(recipe)}

    def fingerprint(self, recipe: Recipe, partition: str | None, input_hashes: dict[str, list[str]]) -> str:
        """The fingerprint of what the job makes from these inputs."""
        return fingerprint(self.key, self.version, self.compared_settings(recipe, partition), input_hashes)

    def code_version(self, recipe: Recipe) -> str:
        """Dagster's code version: the settings of every level, with thresholds, and the job's version."""
        keys: list[str | None] = [f"{SEPARATOR}{level}" for level in self.levels]
        settings = [as_compared(self.settings(recipe, key)) for key in keys or [None]]
        return digest({"version": self.version, "seed": self.seed(recipe), "settings": settings})[:16]

    def folder(self, home: str, partition: str | None, name: str) -> str:
        """The output folder for a fingerprint."""
        part = partition.replace(SEPARATOR, "--") if partition else ""
        return storage.join(home, self.area, part, name)


def _asks_a_model(settings: BaseModel) -> bool:
    sections = (value for _, value in settings if isinstance(value, BaseModel))
    return isinstance(settings, Asked) or any(map(_asks_a_model, sections))


def stage(
    key: str,
    job: str,
    inputs: tuple[str, ...],
    settings: BaseModel,
    description: str,
    checks: tuple[Check, ...] = (),
    **more: Any,
) -> JobAsset:
    """A curation stage: it runs on each drop of its family and accounts for the records of its first input.

    Args:
        key: `<family>/<stage>`.
        job: the module below `jobs` whose `run` makes it.
        inputs: keys of the assets it is made from.
        settings: the job's settings.
        description: the sentence shown in the UI.
        checks: in addition to those of every stage.
        more: fields of `JobAsset` that differ from the usual ones.
    """
    family, is_first = key.partition("/")[0], inputs[0].startswith("raw/")
    checks += (FILES_HAVE_RECORDS,) if is_first else ()
    checks += (LARGE_ENOUGH,) if key in MEASURED_BY else ()
    checks += (KEEPS_MOST,) if hasattr(settings, "scores") or key in _FILTER else ()
    usual: dict[str, Any] = {
        "group": f"curation_{family}",
        "area": f"curated/{key}",
        "records_from": () if is_first else inputs[:1],
        "partitioning": "drop",
        "family": cast(Family, family),
    }
    return JobAsset(
        key=key,
        job=f"nextscale.jobs.{job}:run",
        inputs=inputs,
        settings=lambda _recipe, _partition: settings,
        description=description,
        checks=(CONSERVATION, UNIQUE_SOURCES, *checks, KEEPS_RECORDS, NOT_EMPTY),
        **(usual | more),
    )
