"""Provide random access to the curated images of all drops, decoded and cropped to a schedule.

The held-out split and the batch of each step are pure functions of the sample ids and a seed. An image's
"number" is its index in an `ImageTable`, or in the list from `find_pictures`.

Shapes: B batch, 3 channels, H W pixels of the schedule.
"""

from __future__ import annotations

from array import array
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, lru_cache, partial
from typing import NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.splits import TRAIN, VALIDATION
from nextscale.jobs.common.media.images import DecodeError, choose_decoded_side, decode_covering
from nextscale.jobs.common.runtime.prefetch import load_ahead, spare_cores
from nextscale.jobs.curate.t2i.tar_offsets import PictureRef as PictureRef
from nextscale.jobs.curate.t2i.tar_offsets import documents_in
from nextscale.jobs.tokenize.tokenizer.image_table import ImageTable
from nextscale.model.images.resizing import fit_to
from nextscale.model.images.tensors import to_floats
from nextscale.model.scales import ScaleSchedule, nearest

Indices = npt.NDArray[np.int64]

CACHE_BYTES = 512 * 2**20
"""The size in bytes of each process's cache of decoded images. Other images are decoded at every use."""

HELD_OUT_SHARE = 0.02
HELD_OUT_LEAST = 16
HELD_OUT_MOST = 256


class Batch(NamedTuple):
    """The indices of a batch's images, and the schedule whose size they are cropped to."""

    schedule: ScaleSchedule
    numbers: Sequence[int]


def list_curated_folders(inputs: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the folders of curated documents among a job's inputs, which are all but the tokenizers."""
    return [
        folder for key, folders in inputs.items() if not key.startswith("tokenizer/") for folder in folders
    ]


def find_pictures(folders: Sequence[str]) -> list[PictureRef]:
    """Return references to all images in the given outputs of curated documents, sorted by sample id."""
    return list(ImageTable(folders))


def find_first_images(folders: Sequence[str], training: int = 0) -> ImageTable:
    """Return a subset of the curated images whose size does not grow with the dataset.

    `hold_out_images` finds the same held-out images in the subset as in the whole dataset, and the same first
    `training` images for training.
    """
    return ImageTable(folders, max(training + HELD_OUT_MOST, round(HELD_OUT_MOST / HELD_OUT_SHARE)))


def find_documents[T](folders: Sequence[str], keep: Callable[[Document], T]) -> list[tuple[PictureRef, T]]:
    """Return (image reference, `keep(document)`) for every image in the given `t2i/captioned` outputs.

    The pairs are sorted by sample id, like the result of `find_pictures`.
    """
    found = [(ref, keep(document)) for folder in folders for ref, document in documents_in(folder)]
    return sorted(found, key=lambda pair: _order(pair[0]))


def _order(ref: PictureRef) -> tuple[int, str]:
    return ref.sample_id, ref.member


class Pictures:
    """A dataset that decodes curated images by index into tensors on a device, with a memory cache."""

    def __init__(
        self, refs: Sequence[PictureRef], device: torch.device | str = "cpu", cache_bytes: int = CACHE_BYTES
    ) -> None:
        self.refs = refs
        self._device = device
        self._room = cache_bytes
        self._cache: dict[tuple[int, str, bool], npt.NDArray[np.uint8]] = {}

    def one(self, number: int, schedules: Sequence[ScaleSchedule]) -> tuple[Tensor, ScaleSchedule]:
        """Return one image as [1, 3, H, W] in [-1, 1], and the schedule closest to its aspect ratio."""
        ref = self.refs[number]
        schedule = nearest(schedules, ref.width, ref.height)
        return self.batch(Batch(schedule, [number])), schedule

    def batch(self, batch: Batch, reduces: bool = False) -> Tensor:
        """Decode a batch's images into a tensor [B, 3, H, W] with values in [-1, 1].

        With `reduces`, a large JPEG is decoded at a reduced size.

        Raises:
            UserError: an image has changed since curation, or cannot be decoded.
        """
        pixels_BHW3 = np.stack([self._pixels(number, batch.schedule, reduces) for number in batch.numbers])
        return self._to_device(torch.from_numpy(pixels_BHW3))

    def batches(self, batches: Iterable[Batch], workers: int) -> Generator[Tensor]:
        """Yield each batch's image tensor, prefetched by `workers` processes (0: decoded in this one)."""
        if workers == 0:
            yield from map(self.batch, batches)
            return
        wanted = (([self.refs[number] for number in numbers], schedule) for schedule, numbers in batches)
        for pixels_BHW3 in load_ahead(_decode_all, wanted, workers):
            yield self._to_device(pixels_BHW3)

    def _pixels(self, number: int, schedule: ScaleSchedule, reduces: bool) -> npt.NDArray[np.uint8]:
        key = (number, schedule.name, reduces)
        if key in self._cache:
            return self._cache[key]
        pixels_HW3 = _decode(self.refs[number], schedule, reduces)
        if pixels_HW3.nbytes <= self._room:
            self._room -= pixels_HW3.nbytes
            self._cache[key] = pixels_HW3
        return pixels_HW3

    def _to_device(self, pixels_BHW3: Tensor) -> Tensor:
        return to_floats(pixels_BHW3.to(self._device, non_blocking=True))


def _decode_all(wanted: tuple[Sequence[PictureRef], ScaleSchedule]) -> Tensor:
    refs, schedule = wanted
    return torch.from_numpy(np.stack([_decode(ref, schedule) for ref in refs]))


def _decode(ref: PictureRef, schedule: ScaleSchedule, reduces: bool = False) -> npt.NDArray[np.uint8]:
    side = choose_decoded_side(schedule) if reduces else None
    try:
        picture = decode_covering(ref.read(), side, ref.width * ref.height)
    except DecodeError as error:
        raise UserError(
            f"a curated image cannot be decoded: {error.reason} ({error.detail})",
            f"{ref.tar}#{ref.member}",
            "Remove its folder and run again",
        ) from error
    return np.asarray(fit_to(picture, schedule))


def hold_out(sample_ids: Sequence[int], splits: Sequence[str | None] = ()) -> tuple[list[int], list[int]]:
    """Split the indices of `sample_ids` into a training list and a held-out list.

    The images with the smallest ids are held out. Ids are hashes, so this is a random sample that new data
    hardly changes. At least half of a small dataset is used for training.

    If `splits` has validation images, up to `HELD_OUT_MOST` of those are held out instead, and the others are
    in neither list.
    """
    is_training = np.array([split in (None, TRAIN) for split in splits], bool)
    is_validation = np.array([split == VALIDATION for split in splits], bool)
    training, held_out = _split_indices(np.array(sample_ids, np.uint64), is_training, is_validation)
    return training.tolist(), held_out.tolist()


def hold_out_table(images: ImageTable) -> tuple[Indices, list[int]]:
    """Split the indices of a table's images as `hold_out` does, with the training indices in an array."""
    training, held_out = _split_indices(
        images.rows_N["sample_id"], images.is_in(None, TRAIN), images.is_in(VALIDATION)
    )
    return training, held_out.tolist()


def _split_indices(
    ids: npt.NDArray[np.uint64], is_training: npt.NDArray[np.bool_], is_validation: npt.NDArray[np.bool_]
) -> tuple[Indices, Indices]:
    by_id = ids.argsort(kind="stable")
    if is_validation.any() and is_training.any():
        return np.flatnonzero(is_training), np.sort(by_id[is_validation[by_id]][:HELD_OUT_MOST])
    count = min(max(round(HELD_OUT_SHARE * len(ids)), HELD_OUT_LEAST), HELD_OUT_MOST, len(ids) // 2)
    return np.sort(by_id[count:]), np.sort(by_id[:count])


def hold_out_images(refs: Sequence[PictureRef]) -> tuple[list[int], list[int]]:
    """Split the indices of curated images into a training list and a held-out list; see `hold_out`."""
    return hold_out([ref.sample_id for ref in refs], [ref.split for ref in refs])


@dataclass(frozen=True, eq=False)
class Bucket:
    """An aspect ratio bucket: the indices of the images cropped to one schedule, and a batch size."""

    schedule: ScaleSchedule
    numbers: npt.NDArray[np.int64]
    batch_size: int

    @property
    def decoded_bytes(self) -> int:
        """The memory in bytes that all of the bucket's images take when decoded at 8 bits per channel."""
        return 3 * self.schedule.width * self.schedule.height * len(self.numbers)


def to_buckets(
    refs: Sequence[PictureRef], numbers: Iterable[int], schedules: Sequence[ScaleSchedule], batch_size: int
) -> list[Bucket]:
    """Group the images with the given indices into buckets, by the schedule closest to their aspect ratio."""
    find = cache(partial(nearest, schedules))  # there are far fewer distinct sizes than images
    found: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))
    sizes = (
        refs.iter_sizes(numbers)
        if isinstance(refs, ImageTable)
        else ((one, refs[one].width, refs[one].height) for one in numbers)
    )
    for number, width, height in sizes:
        found[find(width, height).name].append(number)
    return [Bucket(s, np.asarray(found[s.name]), batch_size) for s in schedules if s.name in found]


class BatchOrder:
    """The deterministic order of training batches over all epochs. Each batch comes from a single bucket.

    In each epoch, every bucket is shuffled and split into batches, and its last batch is filled up from the
    start of the bucket. Then the batches of all buckets are shuffled together. A bucket with a smaller batch
    size does not get more batches than the others, so each epoch shows a different subset of its images.
    """

    def __init__(self, buckets: Iterable[Bucket], seed: int) -> None:
        self.buckets = sorted(buckets, key=lambda bucket: bucket.schedule.name)
        self._seed = seed
        largest = max(bucket.batch_size for bucket in self.buckets)
        starts = [range(0, len(bucket.numbers), largest) for bucket in self.buckets]
        self._places = np.fromiter(
            ((number, start) for number, found in enumerate(starts) for start in found), (np.int64, 2)
        )
        self._shuffled = lru_cache(maxsize=2)(self._shuffle)  # prefetching can span two epochs

    def batch(self, step: int) -> Batch:
        """Return the image indices and the schedule of the batch for a step, counted from 0."""
        epoch, place = divmod(step, len(self._places))
        places, numbers = self._shuffled(epoch)
        which, start = places[place]
        bucket = self.buckets[which]
        chosen = numbers[which].take(range(start, start + bucket.batch_size), mode="wrap")
        return Batch(bucket.schedule, chosen.tolist())

    def _shuffle(self, epoch: int) -> tuple[npt.NDArray[np.int64], list[npt.NDArray[np.int64]]]:
        """Shuffle the training images for an epoch, deterministically.

        Return the batches in random order, as (aspect ratio bucket, offset in that bucket), and each bucket's
        shuffled image indices.
        """
        rng = np.random.default_rng([self._seed, epoch])
        numbers = [rng.permutation(bucket.numbers) for bucket in self.buckets]
        return self._places[rng.permutation(len(self._places))], numbers


def decoding_workers(buckets: Iterable[Bucket]) -> int:
    """Return the number of processes that should prefetch images: 0 if all images fit in the cache."""
    return 0 if sum(bucket.decoded_bytes for bucket in buckets) <= CACHE_BYTES else spare_cores()
