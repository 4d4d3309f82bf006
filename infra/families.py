"""Register the data families. All other lists of families derive from `FAMILIES`.

A family is a type of training task, such as text-to-image or editing. It has its own curation stages and its
own weight in a training stage's mixture. Shared code finds the modules in `jobs/curate/<family>/` by name, as
a launcher finds a job. Only `spec.py` is loaded here, and it imports nothing but `family_spec.py`. See
"Adding a family" in CONTRIBUTING.md.
"""

from __future__ import annotations

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING, Literal

from nextscale.infra.family_spec import FamilySpec, SourceSpec

FAMILIES: tuple[str, ...] = (
    "t2i",
    "understanding",
    "edit",
    "subject",
    "video",
    "text",
    "thinking",
    "in_context",
    "web",
)
"""The names of all families. A new name goes last: packing stores the position of a document's family."""

BASE_FAMILY = "t2i"
"""The family of the captioned images, on which the tokenizer, the evaluations and generated data build."""

RecordKind = str
"""The type of a source's records; see `SourceSpec.record_kind`."""


def import_family_module(family: str, module: str) -> ModuleType:
    """Import a module from a family's folder, such as its `behaviour` or its `glossary`."""
    return import_module(f"nextscale.jobs.curate.{family}.{module}")


SPECS: dict[str, FamilySpec] = {family: import_family_module(family, "spec").SPEC for family in FAMILIES}
"""The `FamilySpec` of each family, keyed by family name."""

FAMILY_SPECS = tuple(SPECS.values())

SOURCE_SPECS: dict[str, SourceSpec] = {
    spec.name: spec.source for spec in FAMILY_SPECS if isinstance(spec.source, SourceSpec)
}
"""The `SourceSpec` of each family that can have its own raw dataset, keyed by family name."""

BUILT_FROM: dict[str, str] = {
    spec.name: spec.source for spec in FAMILY_SPECS if not isinstance(spec.source, SourceSpec)
}
"""A map from each family without a raw dataset to the family whose documents it is built from."""

TEXT_ONLY = tuple(spec.name for spec in FAMILY_SPECS if spec.images == 0)
"""The names of the families whose documents contain no images."""

EXPORTED = tuple(spec.name for spec in FAMILY_SPECS if spec.export_formats)
"""The names of the families that `nextscale export-dataset` can write."""

DEFAULT_WEIGHTS = {spec.name: spec.default_weight for spec in FAMILY_SPECS if spec.default_weight}
"""The mixture weight of each family that joins a fitted recipe without being named in it."""

# Recipes, documents and commands accept only the registered names, which a type checker cannot compute.
if TYPE_CHECKING:
    Family = str
    ExportedFamily = str
    JoiningFamily = str
else:
    Family = Literal[FAMILIES]
    ExportedFamily = Literal[EXPORTED]
    JoiningFamily = Literal[tuple(sorted(spec.name for spec in FAMILY_SPECS if spec.joins_finetuning))]


def families_with_records(*kinds: RecordKind) -> tuple[str, ...]:
    """Return the names of the families whose raw dataset has records of one of the given kinds."""
    return tuple(name for name, source in SOURCE_SPECS.items() if source.record_kind in kinds)
