"""Find the documents derived from a forgotten record, whose ids `nextscale forget` could not know.

Different settings produce different dialogues and edits of an image. The examples in in-context documents are
also chosen again whenever the edits change, for example after a new drop.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import read_manifest, read_table


def with_derived(forgotten: Sequence[int], token_folders: Iterable[str]) -> list[int]:
    """Return the forgotten ids plus the ids of the documents in `token_folders` derived from them, sorted."""
    found, ids = set(forgotten), pa.array(forgotten, pa.uint64())
    for folder in token_folders if forgotten else ():
        for path in read_manifest(folder).paths(".parquet"):
            table = read_table(storage.join(folder, path), ["sample_id", "origins"])
            for rows in table.to_batches() if "origins" in table.column_names else ():
                shows = pc.list_parent_indices(rows["origins"]).filter(
                    pc.is_in(pc.list_flatten(rows["origins"]), ids)
                )
                found.update(rows["sample_id"].take(shows).to_pylist())
    return sorted(found)


def with_composed(forgotten: Sequence[int], folders: Sequence[str]) -> tuple[int, ...]:
    """Return the forgotten ids plus the ids of `in_context/composed` documents that contain them, sorted."""
    found, names = set(forgotten), pa.array(map(format_id, forgotten), pa.string())
    for folder in folders if forgotten else ():
        for rows in read_table(storage.join(folder, CATALOGUE), ["sample_id", "parents"]).to_batches():
            shows = pc.is_in(pc.list_flatten(rows["parents"]), names)
            found.update(
                rows["sample_id"].take(pc.list_parent_indices(rows["parents"]).filter(shows)).to_pylist()
            )
    return tuple(sorted(found))
