"""Ranking images by their embeddings, and the cache of the embeddings for searches."""

import numpy as np
import pyarrow as pa
import pytest
from tests.jobs.tiny_encoders import publish_encoder
from tests.pipelines.photo_homes import write_photos

from nextscale import Project
from nextscale.jobs.curate.pictures.settings import Embedding, TransformersEmbedder
from nextscale.pipelines.workspace.data import embeddings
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


@pytest.mark.integration
def test_a_search_computes_damaged_embeddings_again(tmp_path, monkeypatch):
    publish_encoder(tmp_path / "siglip", "siglip")
    encoder = TransformersEmbedder(model=str(tmp_path / "siglip"))
    monkeypatch.setattr(embeddings, "_SEARCH_EMBEDDING", Embedding(encoder=encoder))
    write_photos(home := tmp_path / "home", range(3))
    project = Project("folder", home=home, overrides={"sources.t2i.uri": str(tmp_path / "photos")})
    project.build("t2i/captioned")
    expected = project.search("a kite", cutoff=-1)
    assert len(expected) == 3
    for pattern in ("data/*.embeddings.parquet", "manifest.parquet"):
        (path,) = home.glob(f"cache/search-1/*/*/{pattern}")
        whole, written = path.read_bytes(), path.stat().st_mtime_ns
        assert (project.search("a kite", cutoff=-1), path.stat().st_mtime_ns) == (expected, written)
        path.write_bytes(whole[: len(whole) // 2] + bytes(len(whole) - len(whole) // 2))
        assert (project.search("a kite", cutoff=-1), path.read_bytes()) == (expected, whole)
