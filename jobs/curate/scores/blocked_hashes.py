"""The score `builtin:hashes`, which looks up a record's files in a block list of hashes.

The list may contain checksums and perceptual hashes.

Shapes: N perceptual hashes.
"""

from __future__ import annotations

import hashlib
import io
import re
import sys
from functools import lru_cache
from typing import IO

import numpy as np
from PIL import Image

from nextscale.infra.files import storage
from nextscale.jobs.ingest.fetch.block_list import BlockList

_ALGORITHMS = {32: "md5", 40: "sha1", 64: "sha256"}
"""The name of each checksum algorithm, by the number of hex digits in its digest."""

_PERCEPTUAL = "phash:"
_LINE = re.compile(r'["\\]?(?:(md5|sha-?1|sha-?256|phash):)?([0-9a-f]+)"?(?:[\s,;].*)?')
_CHUNK = 1 << 20


def hashes_in(line: str) -> list[str]:
    """Parse the hash at the start of a block list line, such as a line of `md5sum` output or a CSV row.

    Raises:
        ValueError: the line does not start with a hash.
    """
    if found := _LINE.fullmatch(line.lower()):
        kind, digits = (found[1] or "").replace("-", ""), found[2]
        if kind == "phash" and len(digits) == 16:
            return [_PERCEPTUAL + digits]
        if len(digits) in _ALGORITHMS and kind in ("", _ALGORITHMS[len(digits)]):
            return [digits]
    raise ValueError("is not an MD5, SHA-1 or SHA-256 in hex, nor `phash:` and 16 hex digits")


def perceptual_hash(data: bytes) -> int:
    """Compute the perceptual hash of an image file, as in the catalogue column of an image without padding.

    Raises:
        DecodeError: the data is not an image.
    """
    from nextscale.jobs.common.media.images import decode_reduced
    from nextscale.jobs.curate.pictures.measures import SCORE_SIDE, measure

    return int(measure(decode_reduced(data, SCORE_SIDE, sys.maxsize)[0])["perceptual_hash"])


class BlockedHashes:
    """The scorer behind `builtin:hashes`, which flags records with a file on a block list of hashes.

    See `Hashes` for its options.

    Raises:
        UserError: the list is missing or malformed.
    """

    def __init__(self, path: str, max_distance: int) -> None:
        self._list, self._max_distance = BlockList(path, hashes_in), max_distance
        digits = self._list.starting_with(_PERCEPTUAL)
        self._perceptual_N = np.fromiter((int(one, 16) for one in digits), np.uint64)

    def __call__(
        self, files: list[list[bytes | str]], extracts: list[list[Image.Image]] | None = None
    ) -> list[bool]:
        """Return, for each record, whether any of its files is on the block list.

        A file is given as bytes or, if it is large, as its location. The perceptual hashes are also compared
        with each record's `extracts`: the frames of its clip, or its image without padding.
        """
        records = zip(files, extracts or [[]] * len(files), strict=True)
        return [
            any(map(self._is_listed, own)) or any(map(self._shows_listed, images)) for own, images in records
        ]

    def _shows_listed(self, image: Image.Image) -> bool:
        if not len(self._perceptual_N):
            return False
        from nextscale.jobs.curate.pictures.measures import measure

        return self._is_near(measure(image)["perceptual_hash"])

    def _is_listed(self, file: bytes | str) -> bool:
        checksums = _checksums_at(file) if isinstance(file, str) else _checksums(io.BytesIO(file))
        return any(one in self._list for one in checksums) or (
            isinstance(file, bytes) and self._looks_listed(file)
        )

    def _looks_listed(self, data: bytes) -> bool:
        if not len(self._perceptual_N):
            return False
        from nextscale.jobs.common.media.images import DecodeError

        try:
            return self._is_near(perceptual_hash(data))
        except DecodeError:
            # The file is a text or a video. Records with damaged images are rejected before this stage.
            return False

    def _is_near(self, image_hash: int) -> bool:
        own = np.uint64(image_hash)
        parts = np.split(self._perceptual_N, range(_CHUNK, len(self._perceptual_N), _CHUNK))
        return any(np.bitwise_count(part ^ own).min() <= self._max_distance for part in parts)


@lru_cache(maxsize=16)  # The clips of one video arrive consecutively.
def _checksums_at(uri: str) -> list[str]:
    with storage.open_input(uri) as stream:
        return _checksums(stream)


def _checksums(stream: IO[bytes]) -> list[str]:
    hashes = [hashlib.new(name, usedforsecurity=False) for name in _ALGORITHMS.values()]
    while chunk := stream.read(_CHUNK):
        for one in hashes:
            one.update(chunk)
    return [one.hexdigest() for one in hashes]
