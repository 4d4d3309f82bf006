"""Read and write `home.json`, which has a home's format number and the defaults that the home keeps.

`pipelines/migrate/` brings a home to the current format when it is opened. Other code may assume that format.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, BaseModel, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.fingerprints.baseline import Defaults, list_changed_defaults

FILE = "home.json"
FORMAT = 4
"""The current format of a home. A home without the file has format 1."""


def _require_inside(path: str) -> str:
    storage.join("home", path)  # This raises an error if the path leads outside the folder.
    return path


HomePath = Annotated[str, AfterValidator(_require_inside)]
"""A path relative to a home, which cannot lead outside it."""


class Replacement(BaseModel, frozen=True, extra="forbid"):
    """The settings that an asset got when a migration replaced an unsafe default."""

    settings: str
    """The hash of the new settings."""
    reason: str


class HomeFile(BaseModel, frozen=True, extra="forbid"):
    """The content of `home.json`."""

    format: int = FORMAT
    defaults: Defaults = {}
    """The defaults with which the home began, as far as they differ from the baseline."""
    recipe_format: int | None = None
    """The format of a recipe that states none, or None for the current format."""
    replaced: dict[str, Replacement] = {}
    """The replacement of each asset's settings that had an unsafe default, by the hash of those settings."""
    pending: list[HomePath] = []
    """The files that an interrupted migration has written, but may not have moved into place yet."""


def find_home_file(home: str) -> HomeFile | None:
    """Read a home's file, or return None if it has none.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    uri = storage.join(home, FILE)
    if (data := storage.find_bytes(uri)) is None:
        return None
    require_json_format(data, FORMAT, "the home", uri)
    try:
        return HomeFile.model_validate_json(data)
    except ValidationError as error:
        raise UserError("the file is damaged", uri, "Restore it from a copy of the home") from error


def read_home_file(home: str) -> HomeFile:
    """Return a home's file, or the file that a new home would get. Errors are as for `find_home_file`."""
    return find_home_file(home) or HomeFile(defaults=list_changed_defaults())


def format_home_file(file: HomeFile) -> bytes:
    """Serialise a home's file."""
    return file.model_dump_json(indent=1).encode()


def mark_home(home: str) -> None:
    """Give a new home its file. Call this before the home gets its first recipe or output."""
    if not storage.exists(uri := storage.join(home, FILE)):
        storage.publish_bytes(uri, format_home_file(read_home_file(home)))
