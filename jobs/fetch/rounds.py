"""Where URLs were fetched before, so that a later round only retries those that errored.

For each span of a list of URLs, the cache has a pointer to the unit that fetched it last. The pointer is
found again whatever the round, the pace, or the drop that the span is in now.
"""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict

from nextscale.infra import storage
from nextscale.infra.formats import require_json_format
from nextscale.infra.manifest import Receipt, digest
from nextscale.jobs.sources.settings import PACE, Source, part_of
from nextscale.jobs.sources.shards import Shard, contents

_FORMAT = 1
"""Not written while it is 1: release 0.1.1 refuses keys that it does not know."""


class Pointer(BaseModel):
    """Where a span was fetched last: the output folder, and the unit's receipt there.

    The folder is stored relative to the pointer, so that both can be moved.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    output: str
    receipt: Receipt

    def uris(self, suffix: str) -> list[str]:
        """The unit's files with a suffix, in order."""
        files = self.receipt.files
        return [storage.join(self.output, file.path) for file in files if file.path.endswith(suffix)]


def pointer_uri(cache: str, asset: str, source: Source, shard: Shard) -> str:
    """The location of a span's pointer, named by its rows and the settings that decide about a picture."""
    ignored = dict.fromkeys((*PACE, "blocked_domains"), True)  # another list is applied to the ledger
    settings = part_of(source, shard.part).model_dump(
        mode="json", exclude={"uri": True, "drop_shards": True, "fetch": ignored}
    )
    files = contents(source, shard)
    name = digest({"asset": asset, "settings": settings, "files": files, "start": shard.start})
    return storage.join(cache, "fetch", f"{name[:32]}.json")


def read_pointer(uri: str) -> Pointer | None:
    """The pointer at a location, or None if it does not exist, or its files no longer do."""
    if not storage.exists(uri):
        return None
    data = require_json_format(storage.read_bytes(uri), _FORMAT, "the cache entry", uri)
    stored = Pointer.model_validate_json(data)
    pointer = stored.model_copy(update={"output": storage.follow(uri, stored.output)})
    return pointer if all(map(storage.exists, pointer.uris(""))) else None
