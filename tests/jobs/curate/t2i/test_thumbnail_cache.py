"""A drop's next search for altered copies repeats only the work for new images, and finds the same copies."""

from collections import Counter

import pyarrow as pa
import pytest
from curate.t2i.test_altered_copies import COPIES, PORTRAIT, scene
from PIL import ImageOps

from nextscale.infra.system.metering import metering
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.pictures import altered_copies, altered_search, thumbnail_cache
from nextscale.jobs.curate.pictures.altered_copies import Gallery
from nextscale.jobs.curate.pictures.altered_search import find_originals
from nextscale.jobs.curate.pictures.copy_candidates import MAX_CANDIDATES
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA, THUMBNAIL_COLUMNS, measure

SCHEMA = pa.schema(map(SCORES_SCHEMA.field, THUMBNAIL_COLUMNS))


@pytest.fixture(scope="module")
def thumbnails():
    images = [PORTRAIT, scene(0), scene(1), ImageOps.mirror(PORTRAIT), COPIES["framed"](scene(0))]
    return [measure(one) for one in images]


@pytest.fixture
def search(tmp_path, monkeypatch):
    """Return a function that searches with the cache, and returns the originals and the work that it took."""
    calls = Counter()

    def count(module, name):
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *given: calls.update([name]) or function(*given))

    count(altered_copies, "embed_thumbnail")
    count(altered_search, "is_altered_copy")

    def run(files):
        calls.clear()
        steps = ArraySteps(cache=str(tmp_path))
        found = find_originals(Gallery.read(pa.Table.from_pylist(files, SCHEMA)), steps)
        return found, calls["embed_thumbnail"], calls["is_altered_copy"]

    return run


def test_only_a_new_image_is_aligned_and_none_is_embedded(thumbnails, search):
    found, embedded, aligned = search(thumbnails[:4])
    assert (found, embedded) == ([None, None, None, 0], 0)
    assert aligned
    assert search(thumbnails[:4]) == (found, 0, 0)
    with_new, embedded, aligned = search(thumbnails)
    assert (with_new, embedded) == ([*found, 1], 0)
    assert 1 <= aligned <= MAX_CANDIDATES


def test_results_follow_the_images_and_not_their_rows(thumbnails, search):
    search(thumbnails)
    assert search(thumbnails[::-1])[:2] == ([None, None, None, 0, 1], 0)
    assert search(thumbnails[1:4])[0] == [None] * 3


@pytest.mark.parametrize(
    "damage", [lambda data: b"", lambda data: data[:-9], lambda data: data[:70] + bytes(9) + data[79:]]
)
def test_a_damaged_file_is_replaced(thumbnails, search, tmp_path, damage):
    first = search(thumbnails)
    for file in tmp_path.iterdir():
        file.write_bytes(damage(file.read_bytes()))
    assert search(thumbnails) == first
    assert search(thumbnails) == (first[0], 0, 0)


def test_results_of_other_code_are_not_used(thumbnails, search, monkeypatch):
    first = search(thumbnails)
    monkeypatch.setattr(thumbnail_cache, "_VERSION", b"another")
    assert search(thumbnails) == first


def test_the_file_loses_the_pairs_that_have_gone(thumbnails, search):
    first = search([thumbnails[0], thumbnails[3]])
    search([thumbnails[1], thumbnails[4]])
    assert search([thumbnails[0], thumbnails[3]]) == first != ([None, 0], 0, 0)


def test_an_older_output_without_descriptors_gives_the_same_copies(thumbnails, search):
    older = [one | {"descriptor": None} for one in thumbnails[:4]]
    assert search([*older, thumbnails[4]])[:2] == ([None, None, None, 0, 1], 4)


def test_a_search_that_reuses_alignments_is_not_measured_as_a_whole_one(thumbnails, search):
    for is_partial in (False, True):
        with metering() as meter:
            search(thumbnails)
        assert meter.is_partial == is_partial
