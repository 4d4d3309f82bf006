"""Find images in earlier outputs of `t2i/captioned`, so that no image is cropped or blurred twice."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.formats.curated_tars import Media, iter_unit
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.curate.t2i.main_subject.columns import CROP


def index_earlier_documents(folders: Sequence[str], images: pa.Table) -> Earlier[tuple[Document, Media]]:
    """Index by sample id the earlier documents that show a row of the catalogue `images` with its crop.

    Each document ends with its only image.
    """
    columns = ["sample_id", *CROP]
    rows = images.select([name for name in columns if name in images.column_names]).to_pylist()
    wanted = {tuple(map(row.get, columns)) for row in rows}
    ids = defaultdict[str, list[int]](list)
    for folder in folders:
        for row in read_table(storage.join(folder, CATALOGUE), [*columns, "unit"]).to_pylist():
            if row["unit"] and tuple(map(row.get, columns)) in wanted:
                ids[storage.join(folder, f"data/{row['unit']}.tar")].append(row["sample_id"])
    return Earlier(ids, _read_documents, held=2)


def _read_documents(tar: str) -> dict[int, tuple[Document, Media]]:
    folder, _, name = tar.rpartition("/")
    return {document.sample_id: (document, media) for document, media in iter_unit(folder, name)}
