"""Write `CREDITS.md`, which names the authors and licences of the example data."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.sample_data.example_data.destination import MOVE_AWAY, Receipt

CREDITS = "CREDITS.md"

_HEADER = "<!-- `nextscale example-data` writes this file, and overwrites any changes to it. -->"
_EDITS = (
    "nextscale computed the edits from further photos of the same origin, under the same terms. "
    "`edits/control` has each photo under its original name, and `edits/target` has a modified copy."
)


def format_licence_name(name: str) -> str:
    """Return the name of the file that holds a copy of a dataset's licence and credit files."""
    return f"LICENSE-{name}.txt"


def require_own_credits(folder: Path) -> None:
    """Check that writing the credits into a folder would replace no file of the user.

    Raises:
        UserError: the folder has a `CREDITS.md` that this module did not write.
    """
    path = folder / CREDITS
    if os.path.lexists(path) and not (path.is_file() and path.read_bytes().startswith(_HEADER.encode())):
        raise UserError("exists already, and would be overwritten", str(path), MOVE_AWAY)


def write_credits(folder: Path, receipts: Mapping[str, Receipt]) -> None:
    """Write the credits of the datasets in a folder, given their receipts by the name of the dataset."""
    sections = (text for name, receipt in receipts.items() for text in _describe(name, receipt))
    storage.publish_if_changed(
        str(folder / CREDITS), "\n\n".join([_HEADER, "# Credits", *sections]).encode() + b"\n"
    )


def _describe(name: str, receipt: Receipt) -> Iterator[str]:
    """Yield the paragraphs about one dataset."""
    yield f"## {name}"
    if receipt.credit is None:
        yield f"This is your own data, copied from `{receipt.origin[0]}`. Its own terms apply."
    else:
        yield receipt.credit
        yield "Downloaded from:"
        yield "\n".join(f"- <{url}>" for url in receipt.origin)
    if (licence := format_licence_name(name)) in receipt.files:
        yield f"[{licence}]({licence}) is a copy of the licence and credits that came with the data."
    if "edits" in receipt.list_entries():
        yield "## edits"
        yield _EDITS
