"""Mirrored, cropped and framed copies are rejected, within a drop and across drops, and other images stay."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from curate.t2i.chain import run_stages
from curate.t2i.clean import grain, jpeg, texture
from curate.test_duplicates import chart, page, sign
from matplotlib.cbook import get_sample_data
from PIL import Image, ImageDraw, ImageFont, ImageOps

from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.pictures import altered_search
from nextscale.jobs.curate.pictures.altered_copies import Gallery, enlarge_thumbnail, is_altered_copy
from nextscale.jobs.curate.pictures.copy_candidates import MAX_CANDIDATES, compute_distances, embed_thumbnail
from nextscale.jobs.curate.pictures.decisions import decide, reject_altered_copies
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA, measure, score_row
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates, Filters
from nextscale.jobs.curate.t2i import recent_thumbnails
from nextscale.jobs.curate.t2i.settings import T2ICuration
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.settings import FolderSource

PORTRAIT = Image.open(get_sample_data("grace_hopper.jpg", asfileobj=False)).resize((256, 300))
OPEN = Filters(min_side=1, max_aspect=1000, min_entropy=0, min_sharpness=0, max_border=1, max_frame=1)

Change = Callable[[Image.Image], Image.Image]


@cache
def scene(seed: int) -> Image.Image:
    return texture(np.random.default_rng(seed), 320, 240)


def crop(image: Image.Image, *box: float) -> Image.Image:
    return image.crop(tuple(np.array(box) * (image.size * 2)))


COPIES: dict[str, Change] = {
    "mirrored": ImageOps.mirror,
    "cropped evenly": lambda image: crop(image, 0.05, 0.05, 0.95, 0.95),
    "cropped at a corner": lambda image: crop(image, 0.1, 0.1, 1, 1),
    "cropped to a square": lambda image: ImageOps.fit(image, (200, 200)),
    "framed": lambda image: ImageOps.expand(image, 20, "white"),
    "letterboxed": lambda image: ImageOps.expand(image, (0, 30), "#802020"),
    "mirrored, cropped and halved": lambda image: ImageOps.mirror(crop(image, 0, 0.1, 0.9, 1)).reduce(2),
}


@cache
def score(number: int, data: bytes, caption: str | None) -> dict[str, Any]:
    return score_row(Record(f"{number:03d}.jpg", data, caption), "s", 10**8, 10**8)


def curate(images: Sequence[Image.Image], captions: Sequence[str | None] = ()) -> list[dict[str, Any]]:
    """Return the catalogue rows of the images, with `original`: the index of the image kept instead."""
    texts = captions or ["a photo"] * len(images)
    scores = pa.Table.from_pylist(
        [score(n, jpeg(one), texts[n]) for n, one in enumerate(images)], SCORES_SCHEMA
    )
    decided = decide(scores, OPEN, Duplicates(), Captions())
    rows = reject_altered_copies(decided, Captions(), ArraySteps()).to_pylist()
    kept = {row["sample_id"]: n for n, row in enumerate(rows) if row["status"] == "kept"}
    return [row | {"original": row["duplicate_of"] and kept[row["duplicate_of"]]} for row in rows]


def count_altered(images: Sequence[Image.Image]) -> int:
    return sum(row["reason"] == "altered_duplicate" for row in curate(images))


@pytest.mark.parametrize("kind", COPIES)
def test_one_of_each_pair_is_kept(kind: str) -> None:
    originals = [PORTRAIT, scene(0), scene(1).convert("L").convert("RGB")]
    rows = curate([*originals, *map(COPIES[kind], originals), *map(scene, range(2, 10))])
    pairs = {frozenset((n, row["original"])) for n, row in enumerate(rows) if row["reason"]}
    assert pairs == {frozenset((n, n + 3)) for n in range(3)}
    # A letterboxed copy loses its bars when it is measured.
    reason = "near_duplicate" if kind == "letterboxed" else "altered_duplicate"
    assert {row["reason"] for row in rows} == {None, reason}


def test_a_caption_counts_most_then_no_frame_then_the_size() -> None:
    images = [COPIES["framed"](scene(0)), COPIES["cropped evenly"](scene(0)), scene(0)]
    assert [row["original"] for row in curate(images)] == [2, 2, None]
    assert [row["original"] for row in curate(images, ["a photo", None, None])] == [None, 0, 0]


def test_the_duplicates_of_a_rejected_copy_point_to_the_kept_image() -> None:
    copy = COPIES["cropped evenly"](PORTRAIT)
    rows = curate([PORTRAIT, copy, copy, copy.resize((200, 235))])
    assert [row["reason"] for row in rows] == [None, "altered_duplicate", "exact_duplicate", "near_duplicate"]
    assert [row["original"] for row in rows] == [None, 0, 0, 0]


def test_copies_are_found_across_the_blocks_of_the_search() -> None:
    crops = [crop(PORTRAIT, n / 100, 0.05, 0.88 + n / 100, 0.95) for n in range(0, 12, 3)]
    rows = curate([PORTRAIT.resize((512, 600)), *map(scene, range(70)), *crops])
    assert [row["original"] for row in rows] == [None] * 71 + [0] * 4


def with_object(image: Image.Image, colour: str) -> Image.Image:
    image = image.copy()
    ImageDraw.Draw(image).rectangle((110, 130, 150, 170), colour)
    return image


def with_words(words: str) -> Image.Image:
    image = scene(0).copy()
    ImageDraw.Draw(image).text((30, 200), words, "white", ImageFont.load_default(26))
    return image


def draw_arrow() -> Image.Image:
    image = Image.new("RGB", (200, 200), "white")
    ImageDraw.Draw(image).text((20, 20), "<=", "navy", ImageFont.load_default(130))
    return image


DIFFERENT: dict[str, Callable[[], list[Image.Image]]] = {
    "swapped colours": lambda: [PORTRAIT, Image.merge("RGB", PORTRAIT.split()[::-1])],
    # Both colours have the same luminance, so only the colour check tells them apart.
    "one part in another colour": lambda: [with_object(PORTRAIT, one) for one in ("#b04040", "#406f70")],
    "an added object": lambda: [PORTRAIT, with_object(PORTRAIT, "grey")],
    "other words": lambda: [with_words("Happy birthday"), with_words("Get well soon")],
    "upside down": lambda: [PORTRAIT, PORTRAIT.rotate(180)],
    "flat symbols": lambda: [draw_arrow(), draw_arrow()],
    "pages": lambda: [page(0), page(1)],
    "signs": lambda: [sign(0), sign(1)],
    "charts": lambda: [chart(0), chart(1)],
}


@pytest.mark.parametrize("kind", DIFFERENT)
def test_images_that_differ_stay(kind: str) -> None:
    one, other = DIFFERENT[kind]()
    assert count_altered([one, ImageOps.mirror(other)]) == 0
    assert count_altered([one, COPIES["cropped evenly"](other)]) == 0


def test_a_small_part_of_an_image_is_no_copy() -> None:
    whole = np.asarray(PORTRAIT.resize((82, 96)))
    assert is_altered_copy(*map(enlarge_thumbnail, (whole, whole[5:80, 5:75])))
    assert not is_altered_copy(*map(enlarge_thumbnail, (whole, whole[10:65, 15:65])))


def test_images_without_texture_or_area_are_no_altered_copies() -> None:
    ramp = Image.linear_gradient("L").rotate(90).convert("RGB")
    odd = [scene(0).resize(size) for size in ((1, 1), (600, 2), (3, 400), (12, 12))]
    images = [ramp, Image.new("RGB", (90, 90), "red"), *odd]
    assert count_altered([*images, *map(ImageOps.mirror, images)]) == 0
    assert curate([]) == []


def test_each_of_many_similar_images_is_aligned_only_a_few_times(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[object] = []
    monkeypatch.setattr(altered_search, "is_altered_copy", lambda *pair: calls.append(pair))
    small = PORTRAIT.reduce(3)
    thumbnails = [measure(grain(small, np.random.default_rng(n)))["thumbnail"] for n in range(30)]
    gallery = Gallery.read(pa.table({"thumbnail": thumbnails}))
    assert altered_search.find_originals(gallery, ArraySteps()) == [None] * 30
    assert 29 <= len(calls) <= 29 * (MAX_CANDIDATES + 1)  # The second rehearsal adds at most one pair.


def test_distances_mirror_the_query_and_do_not_depend_on_the_batch() -> None:
    images = [PORTRAIT, ImageOps.mirror(PORTRAIT), *map(scene, range(9))]
    embeddings_ND = np.stack([embed_thumbnail(np.asarray(one.resize((96, 96)))) for one in images])
    distances_N2N = compute_distances(embeddings_ND, embeddings_ND)
    assert distances_N2N[0, 1, 1] < 0.001 < distances_N2N[0, 0, 1]
    assert np.array_equal(compute_distances(embeddings_ND[3:4], embeddings_ND[:5]), distances_N2N[3:4, :, :5])


def run_drops(folder: Path, drops: Sequence[Sequence[Image.Image]], scope: Any) -> list[dict[str, str]]:
    """Curate each list of images as a drop, up to `deduplicated`, and return each drop's output folders."""
    outputs: list[dict[str, str]] = []
    for number, images in enumerate(drops):
        (source := folder / f"images-{number}").mkdir(parents=True)
        for index, image in enumerate(images):
            (source / f"{index}.jpg").write_bytes(jpeg(image))
            (source / f"{index}.txt").write_text("a photo")
        outputs.append(
            run_stages(
                FolderSource(uri=str(source)),
                folder / f"home-{number}",
                T2ICuration(altered_copies=scope),
                only=("scored", "filtered", "topics", "balanced", "deduplicated"),
                workers=1,
                earlier=[one["deduplicated"] for one in outputs],
                drop=f"t2i-{number:04d}",
            )
        )
    return outputs


@pytest.mark.parametrize(
    ("scope", "within", "across"), [(None, 0, 0), ("within_drops", 1, 0), ("across_drops", 1, 1)]
)
def test_the_setting_chooses_where_copies_are_searched(
    ray_session: None, tmp_path: Path, scope: str | None, within: int, across: int
) -> None:
    drops = [
        [scene(0), PORTRAIT, COPIES["cropped evenly"](PORTRAIT)],
        [draw_arrow()],
        [scene(0), ImageOps.mirror(PORTRAIT), scene(1)],
    ]
    first, _, last = run_drops(tmp_path, drops, scope)
    assert read_manifest(first["filtered"]).counts.rejected.get("altered_duplicate", 0) == within
    assert read_manifest(last["deduplicated"]).counts.rejected == {"in_earlier_drop": 1 + across}
    original, copy = (read_catalogue(one["deduplicated"]).to_pylist()[1] for one in (first, last))
    assert copy["duplicate_of"] == (original["sample_id"] if across else None)


def test_only_the_latest_images_of_earlier_drops_are_compared(
    ray_session: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(recent_thumbnails, "MAX_IMAGES", 1)
    drops = [[PORTRAIT], [scene(0)], [ImageOps.mirror(PORTRAIT), ImageOps.mirror(scene(0))]]
    catalogue = read_catalogue(run_drops(tmp_path, drops, "across_drops")[-1]["deduplicated"])
    assert catalogue["reason"].to_pylist() == [None, "in_earlier_drop"]
    assert catalogue["detail"][1].as_py().endswith(" of t2i-0001")
