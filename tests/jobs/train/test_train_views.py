"""The copies of a document read as many of its stored views as they can."""

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from nextscale.jobs.common.formats.schemas import DocumentTokens, SegmentTokens
from nextscale.jobs.train.loader import choose_view


def read_views(views, copies, epochs, sample_id=5, choose=choose_view):
    codes_VN = np.arange(views, dtype=np.uint16)[:, None]
    image = SegmentTokens.of_views(True, "one", codes_VN, codes_VN)
    documents = [DocumentTokens(sample_id, "t2i", (image,), repeat) for repeat in range(copies)]
    read = (one.view(choose(one, epoch)) for one in documents for epoch in range(epochs))
    return {int(one.segments[0].targets[0]) for one in read}


def test_the_recipe_photos_reads_all_of_its_views():
    assert read_views(18, copies=4, epochs=5) == set(range(18))
    assert len(read_views(18, 4, 5, choose=lambda one, epoch: one.repeat + epoch)) == 8


@given(st.integers(1, 40), st.integers(1, 45), st.integers(1, 12), st.integers(0, 2**64 - 1))
def test_few_reads_are_wasted(views, copies, epochs, sample_id):
    found = len(read_views(views, copies, epochs, sample_id))
    assert found >= min(views, max(copies, epochs, copies * epochs // 2))
