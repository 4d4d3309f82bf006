"""This module stores the list of forgotten documents, which must be excluded from all training packs.

The list also names the source records of each document. It is kept in `<home>/forgotten.json`, which is
written atomically. Entries are never removed automatically: to restore a document, edit the file.
"""

from __future__ import annotations

from collections.abc import Iterable

from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.recipe import Recipe, SampleId

LIST = "forgotten.json"

_FORMAT = 1
"""The format version of `forgotten.json`, the list of documents that are excluded from training.

The version is not written to the file while it is 1.
"""


class Forgotten(BaseModel):
    """An entry in the takedown list: a document that must be excluded from all training packs."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    sample_id: SampleId
    family: str
    records: tuple[str, ...]
    """The names of the forgotten source records that the document was built from."""
    checkpoints: tuple[str, ...] = ()
    """The folders of the checkpoints that were trained on the document, stored relative to the home."""


class _List(BaseModel):
    model_config = ConfigDict(extra="forbid")
    documents: tuple[Forgotten, ...] = ()


def read_forgotten(home: str) -> dict[str, Forgotten]:
    """Read the home's list of forgotten documents, and return its entries by sample id.

    Raises:
        UserError: the file is damaged. Treating it as empty would put forgotten documents back into packs.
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
    """Add documents to the home's list of forgotten documents, and return the number of new entries.

    Existing entries are left unchanged.
    """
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
    """Return the recipe with the ids of the home's forgotten documents added to its `forgotten` list."""
    every = sorted({*recipe.forgotten, *read_forgotten(home)})
    return recipe if every == recipe.forgotten else recipe.model_copy(update={"forgotten": every})
