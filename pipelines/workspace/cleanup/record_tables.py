"""Find the record tables that a home no longer needs; see `jobs/ingest/sources/record_table.py`."""

from __future__ import annotations

from nextscale.infra.files import storage
from nextscale.jobs.discovery.discover import raw_outputs
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.pipelines.workspace.home import Workspace


def list_unused_tables(workspace: Workspace) -> list[str]:
    """Return the folders of the record tables that belong to no source as it was last listed."""
    from nextscale.jobs.ingest.sources.read import locate_table  # This import loads all general readers.

    recipe, home = workspace.recipe, workspace.home
    stored = {
        file.uri.rpartition("/")[0] for file in storage.list_files(storage.join(home, "cache/records-1"))
    }
    for family, source in recipe.sources.given().items() if stored else ():
        for listing in filter(storage.is_there, raw_outputs(recipe, home, family).values()):
            stored.difference_update(locate_table(source, shard) for shard in read_shards(listing))
    return sorted(stored)
