"""With `packing.compact`, the copies of a document have each of its views, as rarely as possible."""

import numpy as np
import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st

from nextscale.jobs.common.formats.schemas import (
    DOCUMENT_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    from_row,
    to_row,
)
from nextscale.jobs.pack.divided_views import take_copies


def make_document(number, views, images, codes):
    rng = np.random.default_rng(number)
    segments = [SegmentTokens("text", True, rng.integers(99, size=3).astype(np.uint32))]
    for _ in range(images):
        targets_VN = rng.integers(60_000, size=(views, codes)).astype(np.uint16)
        segments.append(
            SegmentTokens.of_views(True, "s", targets_VN, targets_VN + (rng.random(targets_VN.shape) < 0.4))
        )
    return DocumentTokens(number, "t2i", tuple(segments))


def list_views(document):
    return [
        tuple(sorted((k, str(v)) for k, v in to_row(document.view(n), 1, 1).items()))
        for n in range(document.views)
    ]


@given(
    st.lists(
        st.tuples(st.integers(1, 7), st.integers(0, 2), st.integers(1, 13), st.integers(1, 9)),
        min_size=1,
        max_size=4,
    )
)
def test_the_copies_have_every_view_as_rarely_as_possible(shapes):
    documents = [make_document(number, *shape[:3]) for number, shape in enumerate(shapes)]
    table = pa.Table.from_pylist([to_row(one, 1, 1) for one in documents], schema=DOCUMENT_SCHEMA)
    copies = np.array([shape[3] for shape in shapes])
    rows, repeats = np.repeat(np.arange(len(copies)), copies), np.concatenate([np.arange(n) for n in copies])
    taken = take_copies(table, rows, repeats, copies)
    assert taken.schema == table.schema
    for number, document in enumerate(documents):
        own = [from_row(row) for row in taken.to_pylist() if row["sample_id"] == number]
        views = [view for copy in own for view in list_views(copy)]
        assert set(views) == set(list_views(document))
        assert (len(own), len(views)) == (copies[number], max(copies[number], document.views))
