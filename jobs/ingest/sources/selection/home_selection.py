"""Read `raw/<family>/selection.json`, which makes a home read data that is otherwise left out.

Most homes have no such file. A home whose models were trained on that data has one, so that it keeps its
results. A source's setting `splits` takes precedence.
"""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format

_FORMAT = 1


class HomeSelection(BaseModel):
    """A home's exceptions to the selection of one family's files."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    keeps_all_files: bool = False
    """Whether all splits, all configurations of a dataset card, and masks are training data."""
    ignores_compounds: bool = False
    """Whether names such as `testdev` are ordinary words in a source that does not set `splits`."""
    sources_ignoring_compounds: tuple[str, ...] = ()
    """The ids of the sources in which such names are ordinary words even if `splits` is set."""


def locate_selection(home: str, family: str) -> str:
    """Return the URI of the file with a family's `HomeSelection`."""
    return storage.join(home, "raw", family, "selection.json")


def read_selection(home: str, family: str) -> HomeSelection:
    """Read a home's exceptions for a family. There are none if the file is missing.

    Raises:
        UserError: the file is damaged, or has a newer format.
    """
    if (data := storage.find_bytes(uri := locate_selection(home, family))) is None:
        return HomeSelection()
    try:
        return HomeSelection.model_validate_json(require_json_format(data, _FORMAT, "the selection", uri))
    except ValidationError as error:
        fix = "Restore it. If you delete it, test splits and masks are left out, and models may train again"
        raise UserError("the selection of a family's files is damaged", uri, fix) from error
