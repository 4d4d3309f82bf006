"""Copies across drops: the older one stays, and nothing else goes."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest
from curate.t2i.hostile import encode, photo
from hypothesis import given, settings
from hypothesis import strategies as st

from nextscale.infra.outputs.manifest import Output, read_manifest, read_table
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.pictures import duplicates
from nextscale.jobs.curate.pictures.duplicates import HashIndex
from nextscale.jobs.curate.pictures.settings import Duplicates, Embedding
from nextscale.jobs.curate.t2i.index.earlier import LOOKS
from nextscale.jobs.curate.t2i.settings import Selection, T2ICuration
from nextscale.jobs.ingest.sources.settings import FolderSource

Curate = Callable[..., dict[str, str]]
Pictures = dict[str, tuple[bytes, str]]

PHOTOS = T2ICuration(duplicates=Duplicates(max_distance=10, max_colour_difference=24))


@pytest.fixture
def drop(curate: Curate, tmp_path: Path) -> Callable[..., str]:
    """`drop(name, pictures, *earlier)` -> the folder of its `deduplicated`."""

    def make(name: str, pictures: Pictures, *earlier: str) -> str:
        place = tmp_path / name / "in"
        place.mkdir(parents=True)
        for file, (data, caption) in pictures.items():
            (place / file).write_bytes(data)
            (place / file).with_suffix(".txt").write_text(caption)
        source = FolderSource(uri=str(place))
        stages = ("scored", "filtered", "topics", "balanced", "deduplicated")
        home = tmp_path / name / "home"
        return curate(source, home, PHOTOS, only=stages, earlier=earlier, drop=name)["deduplicated"]

    return make


def fates(folder: str) -> dict[str, str | None]:
    rows = read_catalogue(folder).to_pylist()
    return {row["source"].rpartition("#")[2]: row["reason"] for row in rows}


def test_the_older_copy_stays_and_chains_do_not_grow(drop: Callable[..., str]) -> None:
    picture, other = photo(1, 200, 160), photo(2, 200, 160)
    first = drop("one", {"a.png": (encode(picture, "PNG"), "a cat"), "n.png": (encode(other, "PNG"), "")})
    larger = encode(picture.resize((400, 320)), "JPEG")
    second = drop("two", {"b.jpg": (larger, "a cat"), "n.png": (encode(other, "PNG"), "a dog")}, first)
    assert fates(second) == {"b.jpg": "in_earlier_drop", "n.png": None}, (
        "no caption: of no use, costs no copy"
    )
    (kept,) = (row for row in read_catalogue(first).to_pylist() if row["source"].endswith("a.png"))
    (gone,) = (row for row in read_catalogue(second).to_pylist() if row["reason"])
    assert gone["duplicate_of"] == kept["sample_id"]
    assert gone["detail"] == f"like {kept['sample_id']:016x} of one"
    counts = read_manifest(second).counts
    assert (counts.total, counts.kept, dict(counts.rejected)) == (2, 1, {"in_earlier_drop": 1})

    third = drop(
        "three", {"n.jpg": (encode(other, "JPEG"), "a dog"), "z.png": (encode(photo(3), "PNG"), "a fox")}
    )
    assert fates(third) == {"n.jpg": None, "z.png": None}, "without earlier drops nothing goes"
    again = drop("four", {"n.jpg": (encode(other, "JPEG"), "a dog")}, first, second)
    assert fates(again) == {"n.jpg": "in_earlier_drop"}


@pytest.mark.integration
def test_embeddings_find_what_hashes_miss(curate: Curate, encoder: str, tmp_path: Path) -> None:
    selection = Selection(min_similarity=0.9995)
    curation = T2ICuration(embedding=Embedding(), selection=selection, similar_across_drops=True)
    drops = [{"a": photo(1), "b": photo(2)}, {"a": photo(1), "b": photo(2), "c": photo(3)}]
    earlier: list[str] = []
    for number, images in enumerate(drops):
        (place := tmp_path / f"in{number}").mkdir()
        for name, image in images.items():
            image.save(place / f"{name}.png")
            (place / f"{name}.txt").write_text("a cat")
        more = {"encoder": encoder, "earlier": earlier, "drop": f"d{number}"}
        made = curate(FolderSource(uri=str(place)), tmp_path / str(number), curation, **more)
        earlier = [*earlier, made["deduplicated"]]
        if not number:  # so that only the embedding of `a` is left to match
            looks = read_table(f"{earlier[0]}/{LOOKS}")
            hashes = looks["perceptual_hash"].to_numpy() ^ np.array([255, 0], np.uint64)
            Output(earlier[0]).publish_table(LOOKS, looks.set_column(1, "perceptual_hash", pa.array(hashes)))
    ids = read_catalogue(earlier[0])["sample_id"].to_pylist()
    assert read_catalogue(earlier[1]).select(["detail", "duplicate_of", "similarity"]).to_pydict() == {
        "detail": [f"1.0000 like {ids[0]:016x} of d0", f"like {ids[1]:016x} of d0", None],
        "duplicate_of": [*ids, None],
        "similarity": [pytest.approx(1), None, None],
    }


@pytest.mark.parametrize(
    ("section", "fix"),
    [({}, "min_similarity: auto"), ({"across_drops": False}, "across_drops: true")],
)
def test_a_search_by_embedding_says_what_it_lacks(section: dict[str, bool], fix: str) -> None:
    with pytest.raises(ValueError, match=fix):
        T2ICuration.model_validate({"similar_across_drops": True, **section})


@pytest.mark.integration
@settings(max_examples=40, deadline=None)
@given(
    st.lists(st.integers(0, 2**64 - 1), min_size=1, max_size=9),
    st.integers(0, 10),
    st.integers(1, 40),
    st.integers(0, 2**32),
)
def test_an_index_finds_all_that_agree_in_a_band(
    bases: list[int], distance: int, pairs: int, seed: int
) -> None:
    """However few pairs are held at a time."""
    rng = np.random.default_rng(seed)
    flips = [sum(1 << int(bit) for bit in rng.choice(64, rng.integers(0, 9), False)) for _ in range(40)]
    hashes = np.array([bases[n % len(bases)] ^ flip for n, flip in enumerate(flips)], np.uint64)
    own, others = hashes[:15], hashes[15:]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(duplicates, "PAIRS", pairs)
        parts = list(HashIndex(own).near(others, distance))
    found = [pair for rows, columns in parts for pair in zip(rows.tolist(), columns.tolist(), strict=True)]
    bands = [(own >> np.uint64(16 * band)).astype(np.uint16) for band in range(4)]
    theirs = [(others >> np.uint64(16 * band)).astype(np.uint16) for band in range(4)]
    agree = np.any([one[:, None] == other for one, other in zip(bands, theirs, strict=True)], axis=0)
    near = np.bitwise_count(own[:, None] ^ others) <= distance
    assert sorted(found) == [tuple(pair) for pair in np.argwhere(agree & near).tolist()]
