"""What a home has forgotten: documents that no pack may hold, and the source records they came from.

`<home>/forgotten.json` is written atomically. It only grows; to get a document back, edit it.
"""

from __future__ import annotations

from collections.abc import Iterable

from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.jobs.recipe import Recipe, SampleId

LIST = "forgotten.json"

_FORMAT = 1
"""Not written while it is 1: release 0.1.1 refuses keys that it does not know."""


class Forgotten(BaseModel):
    """A document that no pack may hold."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    sample_id: SampleId
    family: str
    records: tuple[str, ...]
    """Names of the forgotten source records that it was made from."""
    checkpoints: tuple[str, ...] = ()
    """Folders of the checkpoints that had seen it; stored as paths relative to the home."""


class _List(BaseModel):
    model_config = ConfigDict(extra="forbid")
    documents: tuple[Forgotten, ...] = ()


def read_forgotten(home: str) -> dict[str, Forgotten]:
    """The forgotten documents of a home, by sample id.

    Raises:
        UserError: the file is not such a list; it must not be treated as empty when packing.
    """
    uri = storage.join(home, LIST)
    if not storage.exists(uri):
        return {}
    data = require_json_format(storage.read_bytes(uri), _FORMAT, "the list of forgotten documents", uri)
    try:
        found = _List.model_validate_json(data)
    except ValidationError as error:
        what = f"not a list of forgotten documents ({error.errors()[0]['msg']})"
        raise UserError(what, uri, "Restore the file; packs cannot be made without it") from error
    documents = {}
    for one in found.documents:
        paths = one.checkpoints
        folders = tuple(path if storage.is_absolute(path) else storage.join(home, path) for path in paths)
        documents[one.sample_id] = one.model_copy(update={"checkpoints": folders})
    return documents


def add_forgotten(home: str, documents: Iterable[Forgotten]) -> int:
    """Add documents to a home's list, leaving existing entries unchanged; return how many are new."""
    known = read_forgotten(home)
    new = {document.sample_id: document for document in documents if document.sample_id not in known}
    if new:
        stored = []
        for _, one in sorted((known | new).items()):
            paths = tuple(folder.removeprefix(f"{home}/") for folder in one.checkpoints)
            stored.append(one.model_copy(update={"checkpoints": paths}))
        text = _List(documents=tuple(stored)).model_dump_json(indent=1)
        storage.publish_bytes(storage.join(home, LIST), text.encode())
    return len(new)


def merge_forgotten(recipe: Recipe, home: str) -> Recipe:
    """The recipe, with everything that its home has forgotten added to its own list."""
    every = sorted({*recipe.forgotten, *read_forgotten(home)})
    return recipe if every == recipe.forgotten else recipe.model_copy(update={"forgotten": every})
