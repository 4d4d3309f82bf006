"""Remember where URLs were downloaded before, so that a later round retries only the errored URLs.

For each shard of a URL list, the cache holds a pointer to the unit that downloaded it last. The pointer's
location does not depend on the round, on the download speed settings, or on the drop that the shard is now
in.
"""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import Receipt, digest
from nextscale.jobs.common.fingerprints.baseline import omit_baseline
from nextscale.jobs.ingest.sources.settings import PACE, SELECTION, Source, part_of
from nextscale.jobs.ingest.sources.shards import Shard, contents

_FORMAT = 1
"""The format version of the cache entries that point to a shard's latest download.

An entry without the key `format` has version 1.
"""

_OMITTED = ("one_subject_per_folder", "choices", "respect_robots", "robots_agents")
"""The settings that the name of a cache entry omits while they have their baseline."""


class Pointer(BaseModel):
    """A cache entry with the output folder and the receipt of the latest download of a shard.

    The folder is stored relative to the pointer's file, so that both can be moved together.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    output: str
    receipt: Receipt

    def uris(self, suffix: str) -> list[str]:
        """Return the URIs of the download's files whose names end in `suffix`, in order."""
        files = self.receipt.files
        return [storage.join(self.output, file.path) for file in files if file.path.endswith(suffix)]


def pointer_uri(cache: str, asset: str, source: Source, shard: Shard) -> str:
    """Return the URI of the cache entry that points to a shard's latest download.

    The name is a hash of the shard's rows and of the settings that decide whether an image is kept.
    """
    # A changed block list is applied to the earlier ledger, so it needs no new download.
    ignored = dict.fromkeys((*PACE, "blocked_domains"), True)
    part = part_of(source, shard.part)
    settings = part.model_dump(
        mode="json", exclude=dict.fromkeys(("uri", "drop_shards", *SELECTION), True) | {"fetch": ignored}
    )
    settings = omit_baseline(part, settings, keeps=lambda _, name: name not in _OMITTED)
    files = contents(source, shard)
    name = digest({"asset": asset, "settings": settings, "files": files, "start": shard.start})
    return storage.join(cache, "fetch", f"{name[:32]}.json")


def read_pointer(uri: str) -> Pointer | None:
    """Read the pointer to an earlier output. Return None if it is damaged, or if any file is missing."""
    data = require_json_format(read_entry(uri, or_plain_json=True) or b"", _FORMAT, "the cache entry", uri)
    try:
        stored = Pointer.model_validate_json(data)
    except ValidationError:
        return None
    pointer = stored.model_copy(update={"output": storage.follow(uri, stored.output)})
    return pointer if all(map(storage.exists, pointer.uris(""))) else None
