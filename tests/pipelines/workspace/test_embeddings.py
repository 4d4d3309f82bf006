"""Ranking images by their embeddings."""

import numpy as np
import pyarrow as pa
import pytest

from nextscale.pipelines.workspace.data.embeddings import rank_images


@pytest.mark.parametrize(
    "offset", [0, 30]
)  # With an offset, half precision cannot tell the similarities apart.
@pytest.mark.parametrize("count", [1, 40, 5000])
def test_the_ranking_is_that_of_full_precision(offset, count):
    vectors_ND = np.random.default_rng(count).standard_normal((1500, 96)) + offset
    vectors_ND = (vectors_ND / np.linalg.norm(vectors_ND, axis=1, keepdims=True)).astype(np.float16)
    names, query_D = pa.array(map(str, range(1500))), vectors_ND[7].astype(np.float32)
    tables = [(names[part], vectors_ND[part]) for part in (slice(0, 0), slice(0, 30), slice(30, None))]
    exact_N = vectors_ND.astype(np.float64) @ query_D
    found = [exact_N[int(name)] for name, _ in rank_images(tables, query_D, count)]
    assert found == pytest.approx(np.sort(exact_N)[::-1][:count], abs=1e-6)
