"""This module defines `JobAsset`, which declares a pipeline step without depending on Dagster.

An asset names a job, its inputs, its checks and its part of the recipe. `execution/build.py` converts it into
a Dagster asset.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from pydantic import BaseModel

from nextscale.assets.checks import CONSERVATION, FILES_HAVE_RECORDS, UNIQUE_SOURCES, Check
from nextscale.assets.checks.filter_rates import KEEPS_MOST
from nextscale.assets.checks.image_sizes import LARGE_ENOUGH, MEASURED_BY
from nextscale.assets.checks.kept_records import KEEPS_RECORDS, NOT_EMPTY
from nextscale.assets.checks.sidecars import SIDECARS_READ
from nextscale.assets.partitions import SEPARATOR, Partitioning
from nextscale.infra.families import SOURCE_SPECS, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import Manifest, digest, fingerprint
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.recipe import Recipe

T = TypeVar("T")

_FILTER = ("t2i/selected", "t2i/captioned")
"""The keys of the assets that get a warning check for one filter rejecting most of their records.

Stages with `scores` settings get that check too.
"""

_CODE_PARTS = {
    "nextscale.jobs.train.run:run": "transformer",
    "nextscale.jobs.reinforce.run:run": "grpo",
    "nextscale.jobs.tokenize.tokenizer.train:run": "tokenizer",
    "nextscale.jobs.tokenize.semantic.train:run": "semantic",
    "nextscale.jobs.tokenize.diffusion.train:run": "diffusion",
}


class WrongResult(str):
    """A note in `JobAsset.corrections` for a fix before which the job's outputs were wrong.

    Outputs of the earlier versions are stale instead of outdated, so no run reuses or resumes them. A run
    stops before it would repeat a training or a VLM query for that reason.
    """

    shown_by: Callable[[Manifest], bool] | None = None
    found_by: Callable[[str, Mapping[str, Sequence[str]]], bool] | None = None

    def only_if(self, shown_by: Callable[[Manifest], bool]) -> WrongResult:
        """Return the note for only those outputs whose manifest passes a test. The others are outdated."""
        note = WrongResult(self)
        note.shown_by = shown_by
        return note

    def only_if_found(self, found_by: Callable[[str, Mapping[str, Sequence[str]]], bool]) -> WrongResult:
        """Return the note for only those outputs in which a search finds the fault. The others stay fresh.

        The search gets the folders of the output and of its inputs, and runs once for each output.
        """
        note = self.only_if(lambda _manifest: False)
        note.found_by = found_by
        return note

    def applies_to(self, manifest: Manifest | None) -> bool:
        """Return whether an output of an earlier version is known to be wrong."""
        return self.shown_by is None or (manifest is not None and self.shown_by(manifest))


@dataclass(frozen=True)
class JobAsset:
    """The declaration of a pipeline step: its job, inputs, settings, partitioning and checks."""

    key: str
    group: str
    job: str
    area: str
    """The folder that contains the asset's outputs, relative to the home."""
    inputs: tuple[str, ...]
    """The keys of the asset's input assets."""
    settings: Callable[[Recipe, str | None], BaseModel]
    """A function that returns the job's settings for a recipe and a partition key."""
    description: str
    partitioning: Partitioning = "none"
    family: Family = "t2i"
    """The family (task type) whose drops partition the asset."""
    levels: tuple[str, ...] = ()
    """The names of the resolution levels that partition the asset."""
    drops: Sequence[str] | None = None
    """The drops that the asset reads, if it is not itself partitioned by drop.

    None selects all drops. If the list names no drop of some family, all drops of that family are read.
    """
    earlier_drops: bool = False
    """Whether the job for a drop also reads the asset's own outputs for all earlier drops."""
    records_from: tuple[str, ...] = ()
    """The keys of the inputs whose kept records this asset must each keep, reject or mark as errored."""
    tests_from: tuple[str, ...] = ()
    """The keys of the inputs that the job reads only if any of them has records of a test split.

    The fingerprint covers only the drops with such records. The job's other inputs are made from the rest.
    """
    reads_sides: bool = False
    """Whether the job needs to know what its model has trained on and held out; see `JobSpec.ancestors`."""
    levels_read: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The resolution levels that an unpartitioned asset reads from each of its token inputs, by input key."""
    checks: tuple[Check, ...] = ()
    previews: str = ""
    """The function below `nextscale.jobs` that draws the previews on request; see `home/previews.py`.

    It is empty if the job draws its previews itself.
    """
    only_decides: bool = False
    """Whether the job reads only stored measurements, and no raw data, so other settings are cheap to try."""
    tokens: str = ""
    """The name of the asset `tokens/<name>` that tokenizes this asset's documents.

    It is empty if this asset writes no curated documents.
    """
    has_images: bool = True
    """Whether the asset's curated documents contain images. Text-only documents need no image tokenizer."""
    thresholds: Mapping[str, Any] = field(default_factory=dict)
    """The settings that are left out of the fingerprint, in the format of pydantic's `exclude`.

    These settings do not affect the output: only checks read them, or they only affect speed.
    """
    at_launch: tuple[str, frozenset[str]] | None = None
    """The name of a settings section, and the fields in it that users may override when they launch a run.

    The fields must also be listed in `thresholds`.
    """
    resources: Resources = field(default_factory=Resources)
    """The workers and GPUs that the job may use."""
    version: str = "1"
    """The version of the job's code. Raise it when the same inputs and settings give a different output.

    Outputs of earlier versions stay in use until they are rebuilt, unless the fix is a `WrongResult`.
    """
    corrections: Mapping[str, str] = field(default_factory=dict)
    """A description of the fix in each job version, such as `{"4": "the loss ..."}`.

    It is shown to users who have outputs of an earlier version.
    """
    latest_fixes: tuple[str, ...] = ()
    """Further `corrections` of a curation stage, in order, each of which raises its version by one.

    Face blurring and redaction have raised the versions of some recipes. These fixes come after theirs.
    """
    added: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The inputs and settings that each job version has added, which earlier fingerprints do not cover."""
    is_import: bool = False
    """Whether the job imports, copies or derives weights instead of training them."""
    corrects: str = ""
    """The key of the asset whose documents this asset replaces with corrected ones, if there is one."""
    freezes: bool = False
    """Whether a finished output stays in use when the source's files change; see `home/frozen_outputs.py`."""

    @property
    def is_training(self) -> bool:
        """Whether the asset's job trains model weights."""
        return self.area.startswith("checkpoints/") and not self.is_import

    @property
    def corrects_drops(self) -> bool:
        """Whether the asset applies corrections to each drop separately; see `home/drop_corrections.py`."""
        return bool(self.corrects) and self.partitioning == "drop"

    @property
    def earlier_versions(self) -> tuple[str, ...]:
        """The job's earlier versions whose outputs stay in use, from the newest down."""
        versions = (str(number) for number in range(int(self.version) - 1, 0, -1))
        return tuple(one for one in versions if not self.list_faults(one))

    def list_faults(self, version: str, manifest: Manifest | None = None) -> list[str]:
        """Return the `WrongResult` notes that apply to an output of a job version.

        All of them apply if the version is not a number, as that of an adopted output. A note that depends
        on the output applies only if its `manifest` is given.
        """
        number = int(version) if version.isdecimal() else 0
        notes = (note for since, note in self.corrections.items() if int(since) > number)
        return [note for note in notes if isinstance(note, WrongResult) and note.applies_to(manifest)]

    def list_searched_faults(self, version: str) -> list[WrongResult]:
        """Return the notes with `only_if_found` that may apply to an output of a job version."""
        number = int(version) if version.isdecimal() else 0
        notes = (note for since, note in self.corrections.items() if int(since) > number)
        return [note for note in notes if isinstance(note, WrongResult) and note.found_by]

    @property
    def code_part(self) -> str | None:
        """The key in `code_revisions` for the model that the asset trains, or None if it trains none."""
        return None if self.is_import else _CODE_PARTS.get(self.job)

    def omit_added(self, values: dict[str, T], version: str) -> dict[str, T]:
        """Return settings or input hashes without those that were added after a version of the job."""
        number = int(version) if version.isdecimal() else 0
        later = {name for since, names in self.added.items() if int(since) > number for name in names}
        return {name: value for name, value in values.items() if name not in later}

    def get_code_revision(self, recipe: Recipe) -> str:
        """Return the user's label for the code that the asset trains with, or "" if there is none."""
        label = getattr(recipe.code_revisions, self.code_part) if self.code_part else None
        return "" if label is None else str(label)

    def is_costly(self, recipe: Recipe, partition: str | None) -> bool:
        """Return whether rebuilding an output requires a training, or requests to a vision-language model."""
        return self.is_training or _asks_a_model(self.settings(recipe, partition))

    def seed(self, recipe: Recipe) -> int:
        """Return the job's random seed: the recipe's training seed for the transformer, or else its seed."""
        return recipe.training_seed if self.group == "training" else recipe.seed

    def compared_settings(self, recipe: Recipe, partition: str | None) -> dict[str, Any]:
        """Return the settings that go into an output's fingerprint, including the seed, as JSON values."""
        settings = as_compared(self.settings(recipe, partition), dict(self.thresholds) or None)
        revision = self.get_code_revision(recipe)
        return settings | {"seed": self.seed(recipe)} | ({"code_revision": revision} if revision else {})

    def fingerprint(self, recipe: Recipe, partition: str | None, input_hashes: dict[str, list[str]]) -> str:
        """Return an output's cache key: a hash of the asset key, version, settings and input hashes."""
        return fingerprint(self.key, self.version, self.compared_settings(recipe, partition), input_hashes)

    def code_version(self, recipe: Recipe, *, with_corrections: bool = False) -> str:
        """Return the asset's code version for Dagster: a hash of the job's version, seed and settings.

        The hash covers the settings for all levels. Unlike the fingerprint, it includes those in
        `thresholds`. All drops share the version, so it covers their corrections only `with_corrections`.
        """
        keys: list[str | None] = [f"{SEPARATOR}{level}" for level in self.levels]
        settings = [
            self.omit_added(as_compared(self.settings(recipe, key)), self.version) for key in keys or [None]
        ]
        if self.corrects_drops and not with_corrections:
            settings = [one | {"corrections": None} for one in settings]
        version = self.version + self.get_code_revision(recipe)
        return digest({"version": version, "seed": self.seed(recipe), "settings": settings})[:16]

    def folder(self, home: str, partition: str | None, name: str) -> str:
        """Return the path of the output folder for a partition and the fingerprint `name`."""
        part = partition.replace(SEPARATOR, "--") if partition else ""
        return storage.join(home, self.area, part, name)


_READS_SIDECARS = [SOURCE_SPECS[family].measuring_stage for family in families_with_records("image", "video")]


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
    """Build the `JobAsset` for a curation stage, with the checks that all such stages share.

    By default, the stage runs once for each drop of its family, and must account for every record that its
    first input kept.

    Args:
        key: the asset key, `<family>/<stage>`.
        job: the module below `nextscale.jobs` whose `run` function builds the output.
        inputs: the keys of the input assets.
        settings: the job's settings.
        description: the sentence shown in the UI.
        checks: checks to run in addition to the shared checks.
        more: fields of `JobAsset` that override the defaults.
    """
    family, is_first = key.partition("/")[0], inputs[0].startswith("raw/")
    checks += (FILES_HAVE_RECORDS,) if is_first else ()
    checks += (SIDECARS_READ,) if key in _READS_SIDECARS else ()
    checks += (LARGE_ENOUGH,) if key in MEASURED_BY else ()
    checks += (KEEPS_MOST,) if hasattr(settings, "scores") or key in _FILTER else ()
    usual: dict[str, Any] = {
        "group": f"curation_{family}",
        "area": f"curated/{key}",
        "records_from": () if is_first else inputs[:1],
        "partitioning": "drop",
        "family": family,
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
