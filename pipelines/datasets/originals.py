"""Find the documents whose image curation has cropped, and give them their original image for an export."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any

from nextscale.assets.graph import job_assets
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.faces.blur import blur_documents
from nextscale.jobs.curate.t2i.main_subject.columns import CROP, find_crop
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard, read_shards
from nextscale.jobs.recipe import Recipe

_COLUMNS = ["sample_id", "source", "status", "shard", "unit", "bytes", "sha256", "format", "width", "height"]


class CroppedImages:
    """The cropped images of one output, of which the originals are read one work unit at a time."""

    def __init__(
        self, recipe: Recipe, folder: str, measured: Iterable[str], is_wanted: Callable[[int, str], bool]
    ) -> None:
        """List the cropped images of an output.

        Args:
            recipe: the home's recipe.
            folder: the output with the documents.
            measured: the outputs of the family's measuring stage, which know the source's shards.
            is_wanted: a function that tells by its sample id and name whether a record is exported.
        """
        table = read_table(storage.join(folder, CATALOGUE), [*_COLUMNS, *CROP, "unpadded_box"])
        kept = (row for row in table.to_pylist() if row["status"] == "kept")
        self._rows = {
            row["sample_id"]: row
            for row in kept
            if (find_crop(row) or row.get("unpadded_box")) and is_wanted(row["sample_id"], row["source"])
        }
        self._recipe, self._folder, self._measured = recipe, folder, measured
        self._files: dict[int, bytes] = {}

    def __contains__(self, document: Document) -> bool:
        return document.sample_id in self._rows

    def restore(self, document: Document) -> tuple[Document, Media]:
        """Return a document with its original image, in which faces are blurred if the recipe blurs them.

        Raises:
            UserError: the source's file has changed since it was curated.
        """
        row = self._rows[document.sample_id]
        if document.sample_id not in self._files:
            self._files = self._read_unit(row["shard"], row["unit"])
        data = self._files[document.sample_id]
        if row.get("unpadded_box"):  # The row has the size without the bars.
            row = row | dict(zip(("width", "height"), decode(data, sys.maxsize).size, strict=True))
        image = picture_segment(document.sample_id, 0, row, loss=True)
        segments = tuple(image if isinstance(one, ImageSegment) else one for one in document.segments)
        whole = document.model_copy(update={"segments": segments}), {image.member: data}
        return next(blur_documents([whole], self._recipe.curation.blur_faces))

    def _read_unit(self, shard: str, unit: str) -> dict[int, bytes]:
        from nextscale.jobs.curate.originals import ShardRows, read_originals  # This import loads Ray.

        shards, source = self._origin
        rows = tuple(row for row in self._rows.values() if (row["shard"], row["unit"]) == (shard, unit))
        files = read_originals(ShardRows(shards[shard], rows), source, keep_padding=True)
        return {row["sample_id"]: data for row, data in files}

    @cached_property
    def _origin(self) -> tuple[dict[str, Shard], Source]:
        """The shards of the output's drop by their names, and the source as the measuring stage read it."""
        drop = read_manifest(self._folder).partition
        folder = next(one for one in self._measured if read_manifest(one).partition == drop)
        key = read_manifest(folder).asset
        asset = next(one for one in job_assets(self._recipe) if one.key == key)
        settings: Any = asset.settings(self._recipe, drop)
        return {shard.name: shard for shard in read_shards(folder)}, settings.source
