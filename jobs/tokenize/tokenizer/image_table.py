"""Hold the references to the curated images of all drops in arrays, which take 44 bytes for each image.

Shapes: N images.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import overload

import numpy as np
import numpy.typing as npt

from nextscale.infra.outputs.document import format_id
from nextscale.jobs.curate.t2i.tar_offsets import IMAGE_NUMBERS, ImageGroup, PictureRef, group_images

_ROW = np.dtype([("group", "i4"), *IMAGE_NUMBERS.descr])


class ImageTable(Sequence[PictureRef]):
    """The images in some outputs of curated documents, sorted by sample id and then by member name.

    Args:
        folders: the outputs, which are read one at a time.
        limit: the number of images with the smallest ids to keep of each split. None keeps all images.
    """

    def __init__(self, folders: Sequence[str], limit: int | None = None) -> None:
        self._groups: list[ImageGroup] = []
        parts = [np.empty(0, _ROW)]
        for folder in folders:
            for group, numbers in group_images(folder):
                rows = np.empty(len(numbers), _ROW)
                rows["group"], rows[list(IMAGE_NUMBERS.names or ())] = len(self._groups), numbers
                self._groups.append(group)
                parts.append(rows)
            if limit is not None:
                self._merge(parts)
                splits = {group.split for group in self._groups}
                firsts = (row for one in splits for row in np.flatnonzero(self.is_in(one))[:limit])
                parts = [self.rows_N[sorted(firsts)]]
        self._merge(parts)

    def _merge(self, parts: list[npt.NDArray[np.void]]) -> None:
        """Sort the rows of all parts into `rows_N`. The list is emptied, to free its memory early."""
        rows_N = np.concatenate(parts)
        parts.clear()
        _, ranks = np.unique(["".join(group.member) for group in self._groups], return_inverse=True)
        self.rows_N = rows_N.take(np.lexsort((ranks[rows_N["group"]], rows_N["sample_id"])))

    def is_in(self, *splits: str | None) -> npt.NDArray[np.bool_]:
        """Return a mask [N] of the images that belong to one of the splits."""
        is_chosen = [group.split in splits for group in self._groups]
        return np.asarray(np.take(is_chosen, self.rows_N["group"]), bool)

    def iter_sizes(self, numbers: Iterable[int]) -> Iterator[tuple[int, int, int]]:
        """Yield the index, the width and the height of some images, without building their references."""
        remaining = iter(numbers)
        while len(block := np.fromiter(islice(remaining, 65536), np.int64)):
            rows = self.rows_N.take(block)
            yield from zip(block.tolist(), rows["width"].tolist(), rows["height"].tolist(), strict=True)

    def __len__(self) -> int:
        return len(self.rows_N)

    @overload
    def __getitem__(self, index: int) -> PictureRef: ...
    @overload
    def __getitem__(self, index: slice) -> list[PictureRef]: ...
    def __getitem__(self, index: int | slice) -> PictureRef | list[PictureRef]:
        if isinstance(index, slice):
            return [self[one] for one in range(len(self))[index]]
        group, id_, offset, size, width, height, checksum = self.rows_N[index].item()
        member, tar, split = self._groups[group]
        return PictureRef(id_, format_id(id_).join(member), tar, offset, size, width, height, split, checksum)
