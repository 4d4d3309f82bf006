"""This module records each output's origin (its settings, job version and inputs) under `recipes/outputs/`.

A fingerprint is only a hash, so these files are needed to explain why an output is stale, and to find what a
stale model was trained with. They are kept outside the output folders, because a folder's content may itself
be hashed as model weights.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from importlib.metadata import distributions
from itertools import islice
from typing import Annotated, Any

from pydantic import BaseModel, Field, ValidationError

from nextscale.assets.home.history.recipes import archive, is_archived, recipe_id
from nextscale.assets.home.history.removed_packs import locate_original
from nextscale.assets.home.home_file import HomePath
from nextscale.assets.home.locate import Place, all_places
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import Drops
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.plugins.settings import plugins_in
from nextscale.jobs.common.fingerprints.pins import ORIGINS
from nextscale.jobs.recipe import Recipe

FORMAT = 1

_LIBRARIES = (
    "av",
    "numpy",
    "opencv-python-headless",
    "pillow",
    "pyarrow",
    "tokenizers",
    "torch",
    "transformers",
)
"""The libraries whose upgrade can change an output's bytes. Every Parquet file names pyarrow's version."""


class Origin(BaseModel):
    """The provenance of an output: the settings, job version and inputs behind its fingerprint."""

    format: int = FORMAT
    asset: str
    partition: str | None
    version: str
    recipe: Annotated[str, Field(pattern="^[0-9a-f]{16}$")]
    """The id of the first recipe that built or used the output."""
    settings: dict[str, Any]
    inputs: dict[str, list[HomePath]]
    """The input folders by asset key, as paths relative to the home."""
    models: dict[str, str] = {}
    """The commit of each Hugging Face Hub model in the settings."""
    plugins: list[str] = Field(default=[], exclude_if=lambda plugins: not plugins)
    """The import path of each plug-in in the settings, with its version or the checksum of its source code.
    """
    corrections: dict[str, str] = Field(default={}, exclude_if=lambda hashes: not hashes)
    """The hash of each family's corrections at the time, which the archived recipe does not hold."""
    libraries: dict[str, str] = {}
    """The versions of the libraries with which the output was last built. An older record has none."""


def origin_of(place: Place, recipe: Recipe, home: str) -> Origin:
    """Build the provenance record for an output from its location and its recipe."""
    return Origin(
        asset=place.asset.key,
        partition=place.partition,
        version=place.version,
        recipe=recipe_id(recipe),
        settings=place.asset.compared_settings(recipe, place.partition),
        inputs={key: [one.removeprefix(f"{home}/") for one in some] for key, some in place.upstream.items()},
        corrections=recipe._corrections,
        plugins=[one.identity for _, one in plugins_in(place.asset.settings(recipe, place.partition))],
        libraries=read_library_versions(),
    )


@cache
def read_library_versions() -> dict[str, str]:
    """Return the installed version of each library that shapes outputs, without importing any."""
    return {name: one.version for name in _LIBRARIES for one in islice(distributions(name=name), 1)}


def find_origin(project: Project, folder: str) -> Origin | None:
    """Return the recorded provenance of the output in a folder, or None if there is no usable record.

    Raises:
        NewerFormatError: a newer release wrote the record.
    """
    folder = locate_original(folder)
    uri = _uri(project.home, folder)
    if data := storage.find_bytes(uri):
        require_json_format(data, FORMAT, "the record of an output", uri)
        try:
            return Origin.model_validate_json(data)
        except ValidationError:
            return None  # The record only serves explanations. The output can still be found without it.
    return None


def content_hash_at(project: Project, folder: str) -> str:
    """Return the content hash of the output in `folder`, which is a path relative to the home.

    If the output has no manifest any more, `folder` itself is returned.
    """
    manifest = project.find_manifest(storage.join(project.home, folder))
    return manifest.hash if manifest else folder


def record(project: Project, place: Place, models: Mapping[str, str] | None = None) -> None:
    """Save the provenance of an output that is about to be built or used, unless it is already saved."""
    uri = _uri(project.home, place.folder)
    if not storage.exists(uri):
        origin = origin_of(place, project.recipe, project.home).model_copy(
            update={"models": dict(models or {})}
        )
        storage.publish_bytes(uri, origin.model_dump_json(indent=1).encode())


def record_current_libraries(project: Project, place: Place) -> None:
    """Update the library versions in the record of an output that is about to be built again."""
    if (origin := find_origin(project, place.folder)) and origin.libraries != read_library_versions():
        data = origin.model_copy(update={"libraries": read_library_versions()}).model_dump_json(indent=1)
        storage.publish_bytes(_uri(project.home, place.folder), data.encode())


def find_replaced_inputs(project: Project, place: Place) -> set[str]:
    """Return the input folders in a current output's record that are no longer its inputs.

    An input that is built again with the same content, as after the source's files got new dates, has a new
    folder, while the outputs after it keep theirs.
    """
    if not (
        storage.exists(_uri(project.home, place.folder)) and (origin := find_origin(project, place.folder))
    ):
        return set()
    return {
        folder
        for key, paths in origin.inputs.items()
        if key in place.upstream
        for path in paths
        if (folder := storage.join(project.home, path)) not in place.upstream[key]
    }


def record_current_inputs(project: Project, place: Place) -> None:
    """Make a current output's record name its current inputs, so that the replaced inputs can be deleted."""
    if origin := find_origin(project, place.folder):
        now = origin_of(place, project.recipe, project.home).inputs
        inputs = {key: now.get(key, paths) for key, paths in origin.inputs.items()}
        data = origin.model_copy(update={"inputs": inputs}).model_dump_json(indent=1).encode()
        storage.publish_bytes(_uri(project.home, place.folder), data)


def remember(project: Project, drops: Drops) -> None:
    """Save the provenance of a recipe's existing outputs, and then add the recipe to the home's history.

    This does nothing if the recipe is already in the history.
    """
    if is_archived(project.home, project.recipe):
        return
    for place in all_places(project, drops):
        if not place.is_borrowed and storage.is_there(place.folder):
            record(project, place)
    archive(project.home, project.recipe)


def _uri(home: str, folder: str) -> str:
    return storage.join(home, ORIGINS, f"{folder.removeprefix(f'{home}/')}.json")
