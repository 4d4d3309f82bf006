"""Define what a dataset export can contain. Unlike the export itself, this module is quick to import."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Literal

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.data.dataset import find_datasets

Format = Literal["imagefolder", "webdataset", "parquet"]
Images = Literal["crops", "originals"]

CROP_COLUMNS = frozenset({"crop_side", "unpadded_box"})
"""The catalogue columns of which an output has at least one if curation has cropped any of its images."""


@dataclass(frozen=True)
class Choices:
    """The records and the images of an export. By default, these are all documents as they are trained on."""

    where: Mapping[str, object] = field(default_factory=dict)
    """The gallery's filters that a record must match."""
    records: Collection[str] | None = None
    """The names or sample ids of which a record must have one, or None for no such restriction."""
    images: Images = "crops"


def list_exported_assets(recipe: Recipe, family: str, home: str) -> list[str]:
    """Return the keys of the assets with a family's final documents.

    Raises:
        UserError: the recipe does not curate the family.
    """
    if (dataset := find_datasets(job_assets(recipe)).get(family)) is None or not dataset.keys:
        spec = SPECS[family]
        raise UserError(f"the recipe curates no {spec.noun}s", home, f"Set {spec.enabled_by} and a source")
    return dataset.keys
