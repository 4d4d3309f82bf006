"""What each output was made from, as a small file under `recipes/outputs/`.

A fingerprint cannot be taken apart, so this is what says why an output is stale, and what a stale model was
trained with. The files are outside the outputs' folders, whose content may itself be hashed as weights.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from pydantic import AfterValidator, BaseModel, Field, ValidationError

from nextscale.assets.compat.legacy_outputs import find_legacy_output, is_stand_in
from nextscale.assets.home.history.recipes import archive, is_archived, recipe_id
from nextscale.assets.home.locate import Place, all_places
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import Drops
from nextscale.infra import storage
from nextscale.infra.formats import require_json_format
from nextscale.infra.plugins.settings import plugins_in
from nextscale.jobs.fingerprints.pins import ORIGINS
from nextscale.jobs.recipe import Recipe

FORMAT = 1


def _below_home(path: str) -> str:
    storage.join("home", path)  # raises if it leaves the folder
    return path


class Origin(BaseModel):
    """Everything that an output's fingerprint stands for."""

    format: int = FORMAT
    asset: str
    partition: str | None
    version: str
    recipe: Annotated[str, Field(pattern="^[0-9a-f]{16}$")]
    """The id of the first recipe that it belonged to."""
    settings: dict[str, Any]
    inputs: dict[str, list[Annotated[str, AfterValidator(_below_home)]]]
    """Folders below the home, by asset."""
    models: dict[str, str] = {}
    """The commit of each model on the hub that its settings name; none if an earlier release made it."""
    plugins: list[str] = Field(default=[], exclude_if=lambda plugins: not plugins)
    """The target of each plug-in in its settings, with the checksum of its source or its version."""


def origin_of(place: Place, recipe: Recipe, home: str) -> Origin:
    """The origin of an output of a recipe."""
    return Origin(
        asset=place.asset.key,
        partition=place.partition,
        version=place.version,
        recipe=recipe_id(recipe),
        settings=place.asset.compared_settings(recipe, place.partition),
        inputs={key: [one.removeprefix(f"{home}/") for one in some] for key, some in place.upstream.items()},
        plugins=[one.identity for _, one in plugins_in(place.asset.settings(recipe, place.partition))],
    )


def find_origin(project: Project, folder: str) -> Origin | None:
    """The origin of the output in a folder; None if it was already stale before origins were recorded.

    Raises:
        NewerFormatError: a newer release recorded it.
    """
    uri = _uri(project.home, folder)
    if data := storage.find_bytes(uri):
        require_json_format(data, FORMAT, "the record of an output", uri)
        try:
            return Origin.model_validate_json(data)
        except ValidationError:
            return None  # it only explains; the output is still reachable without it
    legacy = find_legacy_output(project, folder)
    return origin_of(*legacy, project.home) if legacy else None


def content_at(project: Project, folder: str) -> str:
    """The hash of an output, given by its path below the home; that path if it is gone."""
    manifest = project.find_manifest(storage.join(project.home, folder))
    return manifest.hash if manifest else folder


def record(project: Project, place: Place, models: Mapping[str, str] | None = None) -> None:
    """Record the origin of an output that is about to be made or used, unless that was done."""
    uri = _uri(project.home, place.folder)
    if not storage.exists(uri):
        origin = origin_of(place, project.recipe, project.home).model_copy(
            update={"models": dict(models or {})}
        )
        storage.publish_bytes(uri, origin.model_dump_json(indent=1).encode())


def remember(project: Project, drops: Drops) -> None:
    """Record the outputs that a recipe has, then add it to the history; nothing if it is there already.

    This is the whole migration of a home of an earlier release. It only adds files, each atomically, and the
    last one marks it as done.
    """
    if is_archived(project.home, project.recipe):
        return
    for place in all_places(project, drops):
        if not is_stand_in(place) and storage.is_there(place.folder):
            record(project, place)
    archive(project.home, project.recipe)


def _uri(home: str, folder: str) -> str:
    return storage.join(home, ORIGINS, f"{folder.removeprefix(f'{home}/')}.json")
