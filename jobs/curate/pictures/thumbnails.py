"""Read the thumbnails that scoring stores with its measures."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.curate.stages import SUFFIX


def thumbnails_of(folder: str, rows: Iterable[Mapping[str, Any]]) -> dict[str, Image.Image]:
    """Read the thumbnails of the given catalogue rows, shard by shard, and return them by record name.

    Args:
        folder: the output folder of the finished stage that measured the images.
        rows: catalogue rows with the columns `shard` and `source`.
    """
    shards: dict[str, set[str]] = {}
    for row in rows:
        shards.setdefault(row["shard"], set()).add(row["source"])
    found: dict[str, Image.Image] = {}
    for shard, sources in sorted(shards.items()):
        found.update(read_thumbnails(folder, shard, sources))
    return found


def read_thumbnails(folder: str, shard: str, sources: Collection[str]) -> Iterator[tuple[str, Image.Image]]:
    """Yield the name and the thumbnail of each requested record of one shard, in the shard's order.

    Args:
        folder: the output folder of a finished `t2i/scored`.
        shard: the shard's name.
        sources: the names of the requested records.

    Raises:
        UserError: a thumbnail cannot be decoded.
    """
    uri = storage.join(folder, f"data/{shard}{SUFFIX}")
    table = read_table(uri, ["source", "thumbnail"])
    for row, source in enumerate(table["source"].to_pylist()):
        if source not in sources:
            continue
        try:
            image = decode(table["thumbnail"][row].as_py() or b"")
        except DecodeError as error:
            what = f"a stored thumbnail cannot be decoded: {error.reason} ({error.detail})"
            raise UserError(what, f"{uri}#{source}", "Remove its folder and score the drop again") from error
        yield source, image
