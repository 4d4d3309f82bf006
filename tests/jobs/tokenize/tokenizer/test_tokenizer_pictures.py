"""Pictures at random access from tars, cropped to the schedule of their shape."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from support import iter_documents

from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.tokenize.tokenizer.dataset import (
    CACHE_BYTES,
    Batch,
    Bucket,
    PictureRef,
    Pictures,
    decoding_workers,
    find_pictures,
    to_buckets,
)
from nextscale.model.scales import nearest, square, table14

SQUARE = square([1, 2], 16)


def test_every_curated_picture_is_found_with_its_bytes(drop: str) -> None:
    refs = find_pictures([drop])
    media = {member: data for _, found in iter_documents(drop) for member, data in found.items()}
    assert [ref.member for ref in refs] == sorted(media, key=lambda m: int(m.split(".")[0], 16))
    pictures = Pictures(refs)
    for number in (0, 17, 39):
        pixels = np.asarray(decode(media[refs[number].member]), np.float32)
        expected = torch.from_numpy(pixels / 127.5 - 1).permute(2, 0, 1)
        torch.testing.assert_close(pictures.batch(Batch(SQUARE, [number]))[0], expected)


def test_the_order_of_drops_does_not_matter(drop: str, write_drop: Any) -> None:
    other = write_drop(range(40, 46))
    assert find_pictures([drop, other]) == find_pictures([other, drop])


def test_shapes_choose_their_schedule(write_drop: Any) -> None:
    wide = write_drop(range(3), (128, 64))
    picture, schedule = Pictures(find_pictures([wide])).one(0, table14(4, 16))
    assert schedule.width > schedule.height
    assert picture.shape == (1, 3, schedule.height, schedule.width)


def test_buckets_hold_pictures_of_one_shape(write_drop: Any) -> None:
    sizes = [(96, 32), (32, 96), (100, 30), (64, 60)]
    refs = find_pictures([write_drop(range(10 * n, 10 * n + 2), size) for n, size in enumerate(sizes)])
    found = to_buckets(refs, [0, 1, 2, 2, 3, 4, 5, 6, 7], table14(12, 16), 4)
    assert sorted(number for bucket in found for number in bucket.numbers) == [0, 1, 2, 2, 3, 4, 5, 6, 7]
    for bucket in found:
        for number in bucket.numbers:
            assert bucket.schedule == nearest(table14(12, 16), refs[number].width, refs[number].height)


@pytest.mark.parametrize("cache_bytes", [0, 32 * 32 * 3 * 2])
def test_a_full_cache_changes_nothing(drop: str, cache_bytes: int) -> None:
    refs = find_pictures([drop])
    small, large = Pictures(refs, cache_bytes=cache_bytes), Pictures(refs)
    for schedule in (SQUARE, square([1, 3], 16), SQUARE):
        for batch in (Batch(schedule, [0, 1, 2]), Batch(schedule, [2, 3]), Batch(schedule, [0, 1])):
            assert torch.equal(small.batch(batch), large.batch(batch))


def test_the_limit_of_a_picture_is_the_size_that_its_document_says(write_drop: Any) -> None:
    """Curation may have accepted more than the limit where a recipe says nothing."""
    refs = find_pictures([write_drop(range(60, 62), (40, 24))])
    assert {(ref.width, ref.height) for ref in refs} == {(40, 24)}
    with pytest.raises(UserError, match="too_many_pixels"):
        Pictures([replace(refs[0], width=39)]).batch(Batch(SQUARE, [0]))


@pytest.mark.integration
def test_processes_that_decode_ahead_give_the_same_pictures_and_the_same_error(write_drop: Any) -> None:
    folder = write_drop(range(50, 58), (48, 40))
    refs = find_pictures([folder])
    damage(refs[-1])
    pictures = Pictures(refs)
    batches = [Batch(SQUARE, [0, 1]), Batch(square([1, 3], 16), [2]), Batch(SQUARE, [3, 1, 4])]
    loaded = pictures.batches([*batches, Batch(SQUARE, [5, len(refs) - 1])], workers=2)
    for batch in batches:
        assert torch.equal(next(loaded), pictures.batch(batch))
    with pytest.raises(UserError, match=f"the tar is damaged: {refs[-1].member}") as error:
        next(loaded)
    assert error.value.where == refs[-1].tar


def test_a_picture_that_changed_after_curation_is_one_line(write_drop: Any) -> None:
    refs = find_pictures([write_drop(range(50, 54))])
    damage(refs[0])
    with pytest.raises(UserError, match=r"\.tar: the tar is damaged"):
        Pictures(refs).batch(Batch(SQUARE, [0]))


def damage(ref: PictureRef) -> None:
    """Overwrite the picture's bytes."""
    tar = Path(ref.tar)
    data = bytearray(tar.read_bytes())
    data[ref.offset : ref.offset + ref.bytes] = bytes(ref.bytes)
    tar.write_bytes(data)


def test_small_sets_start_no_processes() -> None:
    numbers = np.arange(CACHE_BYTES // (3 * 32 * 32))
    small, large = Bucket(SQUARE, numbers, 4), Bucket(SQUARE, np.append(numbers, 0), 4)
    assert decoding_workers([small]) == 0 < decoding_workers([large])
    assert decoding_workers([small, small]) > 0
