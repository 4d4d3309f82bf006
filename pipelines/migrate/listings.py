"""Write down which splits a home has always trained on; see `sources.selection.home_selection`.

Releases up to 0.4.0 knew neither splits nor masks. Later releases wrote `raw/<family>/uses-splits` before a
family's first listing. Release 0.5.0 left that file empty, and knew no compound names of splits. In such a
family, later releases wrote `current/<source>.compounds` for each source that does use these names.

The listings themselves need no migration: discovery checks every listing that states no version of readers.
"""

from __future__ import annotations

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.selection.home_selection import HomeSelection, locate_selection

_KNOWS_COMPOUNDS = b"compound names\n"


def migrate_listings(home: str) -> None:
    """Add `raw/<family>/selection.json` to each family that a release up to 0.5.0 has begun.

    Raises:
        UserError: a family's file `uses-splits` is damaged.
    """
    for family in storage.list_folders(storage.join(home, "raw")):
        area, target = storage.join(home, "raw", family), locate_selection(home, family)
        if storage.exists(target) or not set(storage.list_folders(area)) - {"stamps"}:
            continue
        marker = storage.find_bytes(uri := storage.join(area, "uses-splits"))
        if marker not in (None, b"", _KNOWS_COMPOUNDS):
            fix = "Restore it from a backup, or write the line `compound names` to it to recognise all splits"
            raise UserError("the marker of a family's splits is damaged", uri, fix)
        names = {file.uri.rpartition("/")[2] for file in storage.list_files(storage.join(area, "current"))}
        # Only a release after 0.8.0 writes `.readers`, and it writes no marker for a new family.
        if marker == _KNOWS_COMPOUNDS or any(name.endswith(".readers") for name in names):
            continue
        sources = sorted(name.removesuffix(".json") for name in names if name.endswith(".json"))
        selection = HomeSelection(
            keeps_all_files=marker is None,
            ignores_compounds=True,
            sources_ignoring_compounds=tuple(one for one in sources if f"{one}.compounds" not in names),
        )
        storage.publish_bytes(target, selection.model_dump_json(indent=1).encode())
