"""The indexed searches agree with the exhaustive ones, on any number of workers and after an interruption."""

from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest
from curate.t2i.test_altered_copies import COPIES, PORTRAIT, scene
from PIL import ImageOps

from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime import array_steps
from nextscale.jobs.common.runtime.array_steps import ArraySteps, open_array_steps
from nextscale.jobs.curate.pictures import neighbour_index
from nextscale.jobs.curate.pictures.altered_copies import Gallery
from nextscale.jobs.curate.pictures.altered_search import find_originals
from nextscale.jobs.curate.pictures.copy_candidates import METRIC, WIDTH
from nextscale.jobs.curate.pictures.measures import measure
from nextscale.jobs.curate.pictures.neighbour_index import Metric, NeighbourIndex
from nextscale.jobs.curate.pictures.principal_axes import find_principal_axes
from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates


@pytest.fixture(autouse=True)
def _small_index(monkeypatch):
    for name, value in {"MAX_EXHAUSTIVE": 0, "CELL_SIZE": 8, "COMPARED": 40}.items():
        monkeypatch.setattr(neighbour_index, name, value)
    monkeypatch.setattr(array_steps, "UNIT_ROWS", 16)


@pytest.fixture(scope="module")
def thumbnails():
    """Twenty images, four copies, and more copies of the first image than an image has neighbours."""
    images = [PORTRAIT, *map(scene, range(19))]
    images += [*map(ImageOps.mirror, images[:4]), COPIES["cropped evenly"](PORTRAIT)]
    files = [measure(one)["thumbnail"] for one in images]
    return pa.chunked_array([files, files[-1:] * 19])


def embed(thumbnails):
    return Gallery.read(pa.table({"thumbnail": thumbnails}))


def search_exhaustively(vectors_ND, min_similarity):
    with patch.object(neighbour_index, "MAX_EXHAUSTIVE", len(vectors_ND)):
        return find_semantic_duplicates(vectors_ND, min_similarity, ArraySteps())


def plant_duplicates(count):
    rng = np.random.default_rng(0)
    vectors_ND = np.tile(rng.normal(size=(count, 16)), (2, 1))
    return (vectors_ND + 0.15 * rng.normal(size=vectors_ND.shape)).astype(np.float16)


def test_semantic_duplicates_are_found_across_the_borders_of_cells(monkeypatch):
    vectors_ND = plant_duplicates(200)
    expected = search_exhaustively(vectors_ND, 0.97)
    assert 100 < sum(map(bool, expected)) < 200
    assert find_semantic_duplicates(vectors_ND, 0.97, ArraySteps()) == expected
    monkeypatch.setattr(neighbour_index, "PROBES", 1)
    assert find_semantic_duplicates(vectors_ND, 0.97, ArraySteps()) != expected


def test_a_large_index_finds_the_duplicates_within_the_shortlists_of_its_regions(monkeypatch):
    vectors_ND = plant_duplicates(200)
    monkeypatch.setattr(neighbour_index, "CELLS_PER_REGION", 4)
    monkeypatch.setattr(neighbour_index, "SHORTLIST", 32)
    assert find_semantic_duplicates(vectors_ND, 0.97, ArraySteps()) == search_exhaustively(vectors_ND, 0.97)
    for name in ("SHORTLIST", "PROBES"):
        monkeypatch.setattr(neighbour_index, name, 2)
    assert find_semantic_duplicates(vectors_ND, 0.97, ArraySteps()) != search_exhaustively(vectors_ND, 0.97)


def test_a_large_index_chooses_its_cells_along_the_axes_in_which_the_embeddings_vary(monkeypatch):
    vectors_ND = np.hstack([np.full((400, 40), 0.1, np.float16), plant_duplicates(200)])
    expected = search_exhaustively(vectors_ND, 0.97)
    for name, value in {"CELLS_PER_REGION": 4, "SHORTLIST": 32, "AXES": 16}.items():
        monkeypatch.setattr(neighbour_index, name, value)
    assert find_semantic_duplicates(vectors_ND, 0.97, ArraySteps()) == expected
    monkeypatch.setattr(neighbour_index, "AXES", 1)
    assert find_semantic_duplicates(vectors_ND, 0.97, ArraySteps()) != expected


def test_a_large_index_puts_mirror_images_into_the_cells_of_their_originals(monkeypatch):
    # The images differ in their edges, because colours alone would identify them.
    images = [ImageOps.equalize(scene(seed).convert("L")).convert("RGB") for seed in range(24)]
    files = [measure(one)["thumbnail"] for one in (*images, *map(ImageOps.mirror, images))]
    originals_ND, mirrored_ND = np.split(embed(pa.chunked_array([files])).embeddings_ND, 2)
    for name, value in {"CELL_SIZE": 1, "CELLS_PER_REGION": 4, "SHORTLIST": 16, "PROBES": 1}.items():
        monkeypatch.setattr(neighbour_index, name, value)

    def count_found(metric):
        found = NeighbourIndex(originals_ND, metric, ArraySteps()).find(mirrored_ND)
        return (found.rows_MK[:, 0] == np.arange(24)).sum()

    assert count_found(METRIC) == 24 > count_found(Metric(METRIC.compare))


@pytest.mark.parametrize("seed", range(5))
def test_principal_axes_are_orthonormal_and_keep_as_much_variance_as_eigenvectors(seed):
    rng = np.random.default_rng(seed)
    rank, count = rng.integers(1, 64, 2)
    directions_AD = np.linalg.qr(rng.normal(size=(64, 64)))[0][:rank] / np.arange(1, rank + 1)[:, None]
    integers_ND = np.rint(100 + 500 * rng.normal(size=(500, rank)) @ directions_AD)
    integers_ND[:, :8] = 0
    axes_AD = find_principal_axes(integers_ND, count)
    assert np.allclose(axes_AD @ axes_AD.T, np.diag(axes_AD.any(axis=1)), atol=1e-4)
    best = np.linalg.eigvalsh(np.cov(integers_ND.T, bias=True))[-count:].sum()
    assert (integers_ND @ axes_AD.T).var(axis=0).sum() > 0.995 * best
    assert np.array_equal(find_principal_axes(rng.permutation(integers_ND), count), axes_AD)


def test_the_copies_of_one_image_do_not_hide_another_kept_image():
    angles_N = np.radians([0, 21, *[9] * 20, 12])
    vectors_ND = np.stack([np.cos(angles_N), np.sin(angles_N)], axis=1).astype(np.float16)
    found = find_semantic_duplicates(vectors_ND, np.cos(np.radians(10)), ArraySteps())
    assert [match and match[0] for match in found] == [None, None, *[0] * 20, 1]


@pytest.mark.parametrize("shape", [(0, 0), (1, 4), (40, 4)])
@pytest.mark.parametrize("value", [0, 1])
@pytest.mark.parametrize("shortlist", [2, 1024])
def test_equal_and_empty_embeddings(shape, value, shortlist, monkeypatch):
    for name in ("SHORTLIST", "PROBES"):
        monkeypatch.setattr(neighbour_index, name, shortlist)
    vectors_ND = np.full(shape, value, np.float16)
    assert find_semantic_duplicates(vectors_ND, 1, ArraySteps()) == search_exhaustively(vectors_ND, 1)


@pytest.mark.integration
@pytest.mark.parametrize("max_exhaustive", [0, 100])
def test_altered_copies_within_and_across_drops(thumbnails, monkeypatch, max_exhaustive):
    monkeypatch.setattr(neighbour_index, "MAX_EXHAUSTIVE", max_exhaustive)
    images, earlier, later = map(embed, (thumbnails, thumbnails[:3], thumbnails[18:25]))
    within = [*[None] * 20, 0, 1, 2, 3, *[0] * 20]
    assert find_originals(images, ArraySteps()) == within
    assert find_originals(later, ArraySteps(), earlier) == [None, None, 0, 1, 2, None, 0]


@pytest.mark.usefixtures("ray_session")
def test_workers_find_the_same_copies_and_resume(thumbnails, tmp_path):
    def search(steps):
        altered = find_originals(embed(thumbnails[:25]), steps)
        return altered, find_semantic_duplicates(plant_duplicates(16), 0.97, steps)

    expected = search(ArraySteps())
    assert search(ArraySteps(scratch=str(tmp_path / "steps"), resources=Resources(workers=2))) == expected
    damaged, missing, intact, *_ = sorted(tmp_path.rglob("*.npy"))
    damaged.write_bytes(b"damaged")
    missing.unlink()
    max(tmp_path.rglob("*.json")).unlink()
    written, one = intact.stat().st_mtime_ns, Resources(workers=1)
    spec = JobSpec(asset="a", fingerprint="f", output=str(tmp_path), settings=one, resources=one)
    with open_array_steps(spec, SilentReporter()) as steps:
        assert search(steps) == expected
        assert intact.stat().st_mtime_ns == written
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("max_exhaustive", [0, 1000])
def test_torch_finds_the_neighbours_that_numpy_finds(monkeypatch, max_exhaustive):
    monkeypatch.setattr(neighbour_index, "MAX_EXHAUSTIVE", max_exhaustive)
    vectors_ND = neighbour_index.quantise(np.random.default_rng(0).random((150, WIDTH))).repeat(2, axis=0)
    for metric in (Metric(), METRIC):
        expected, found = (
            NeighbourIndex(vectors_ND, metric, ArraySteps(device=one)).find_earlier() for one in (None, "cpu")
        )
        assert np.array_equal(found.rows_MK, expected.rows_MK)
        assert np.array_equal(found.cosines_MK, expected.cosines_MK)
        assert found.rows_MK[1::2, 0].tolist() == list(range(0, 300, 2))
