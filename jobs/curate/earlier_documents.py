"""Find documents in earlier outputs, so that no unchanged image is read, cropped or blurred again."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.manifest import digest, read_table
from nextscale.jobs.common.formats.known_images import KnownImages
from nextscale.jobs.common.formats.tar_reader import CuratedTar, Media
from nextscale.jobs.common.runtime.earlier import Earlier, Row
from nextscale.jobs.curate.faces.blur import FACES

_NOT_COMPARED = frozenset({"shard", "unit", "stage", "offset", FACES})
"""The columns that a document does not depend on, or that only a finished output has."""


def index_earlier_documents(
    folders: Sequence[str], rows: pa.Table, images: KnownImages, columns: Sequence[str] | None = None
) -> Earlier[tuple[Document, Media]]:
    """Index by sample id the earlier documents whose catalogue rows equal one of `rows`.

    Args:
        folders: the outputs of the same code and settings.
        images: the stored images, which are not read. Other images are read from the earlier tars.
        columns: the columns to compare besides `sample_id`. The default is all columns.
    """
    names = None if columns is None else ["sample_id", "unit", *columns]
    rows = rows.select([one for one in rows.column_names if names is None or one in names])
    wanted = {row["sample_id"]: key for row, key in _hash_rows(rows)} if folders else {}
    ids = defaultdict[str, list[int]](list)
    for folder in folders:
        found = read_table(storage.join(folder, CATALOGUE), names)
        for row, key in _hash_rows(found.filter(pc.is_in(found["sample_id"], pa.array(wanted, pa.uint64())))):
            if row["unit"] and wanted.get(row["sample_id"]) == key:
                ids[storage.join(folder, f"data/{row['unit']}.tar")].append(row["sample_id"])
                del wanted[row["sample_id"]]
    return Earlier(ids, partial(_read_documents, images), held=2)


def _hash_rows(table: pa.Table) -> Iterator[tuple[Row, str]]:
    names = sorted(set(table.column_names) - _NOT_COMPARED)
    for row in (row for batch in table.to_batches(4096) for row in batch.to_pylist()):
        yield row, digest(ascii([(name, row[name]) for name in names if row[name] is not None]))


def _read_documents(images: KnownImages, tar: str) -> dict[int, tuple[Document, Media]]:
    folder, _, name = tar.rpartition("/")
    return {
        document.sample_id: (document, images.find_media(document) or dict(media))
        for document, media in CuratedTar(folder, name)
    }
