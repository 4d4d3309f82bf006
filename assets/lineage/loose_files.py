"""This module recognises an image file by its bytes, if no catalogue knows the file's path."""

from __future__ import annotations

import posixpath
from dataclasses import dataclass
from itertools import chain

from nextscale.assets.home.images.contents import iter_contents, list_sizes
from nextscale.assets.lineage.by_content import iter_curated_tars, match_checksums
from nextscale.assets.lineage.embedded_images import iter_embedded_images
from nextscale.assets.lineage.home import LineageOutputs, catalogue_rows
from nextscale.assets.lineage.record_files import locate_file
from nextscale.infra.files import storage
from nextscale.jobs.common.formats.tar_index import IMAGES
from nextscale.jobs.ingest.sources.names import PICTURES, split


@dataclass(frozen=True)
class LooseFile:
    """An image file whose bytes a home has, under any name or under none."""

    name: str
    sha256: str
    samples: frozenset[int] = frozenset()
    """The ids of the samples that have the image. It is empty if only a tar still has the bytes."""

    @property
    def image_id(self) -> int:
        """The id under which the file itself is forgotten."""
        return int(self.sha256[:16], 16)


def find_loose_file(home: LineageOutputs, uri: str, text: str) -> LooseFile | None:
    """Return the image file that `text` names, or None unless the home at `uri` has that file's bytes."""
    location = locate_file(home, text) or storage.absolute(text)
    if split(location)[1] not in PICTURES or location.startswith(("http://", "https://")):
        return None
    if not storage.exists(location):
        return None
    checksum = storage.sha256(location)
    rows = (
        row
        for place in home.curated
        for row in catalogue_rows(place, match_checksums([checksum]), ["sample_id", "stage"])
    )
    samples = {row["sample_id"] for row in rows}
    samples |= {one.record_id for one in iter_embedded_images(home) if one.image_id == int(checksum[:16], 16)}
    if samples or _is_stored(uri, bytes.fromhex(checksum)):
        return LooseFile(posixpath.basename(location), checksum, frozenset(samples))
    return None


def _is_stored(home: str, checksum: bytes) -> bool:
    shared = iter_contents(list_sizes(storage.join(home, IMAGES)))
    tars = chain(shared, iter_curated_tars(storage.join(home, "curated")))
    return any(one.sha256 == checksum and one.tar for index in tars for one in index.members)
