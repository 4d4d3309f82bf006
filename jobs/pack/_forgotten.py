"""In-context documents that show a forgotten edit.

Their examples are chosen anew whenever the edits change, for example with a new drop. That gives ids which
`nextscale forget` could not list.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.document import format_id
from nextscale.infra.manifest import read_table


def with_composed(forgotten: Sequence[int], folders: Sequence[str]) -> tuple[int, ...]:
    """The forgotten ids and those of the documents in in_context/composed that show one, sorted."""
    found, names = set(forgotten), pa.array(map(format_id, forgotten), pa.string())
    for folder in folders if forgotten else ():
        for rows in read_table(storage.join(folder, CATALOGUE), ["sample_id", "parents"]).to_batches():
            shows = pc.is_in(pc.list_flatten(rows["parents"]), names)
            found.update(
                rows["sample_id"].take(pc.list_parent_indices(rows["parents"]).filter(shows)).to_pylist()
            )
    return tuple(sorted(found))
