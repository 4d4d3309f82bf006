"""Curated documents as WebDataset tars; the same documents give the same bytes.

For each document, in the order of sample ids, a tar holds its media with the original bytes (`<id>.0.jpg`)
and the document itself (`<id>.json`). Nothing is unpacked to disk. The package `webdataset` reads them, but
does not write them: importing it loads torch, which most stages do without.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterable, Iterator
from typing import IO, cast

from PIL import Image

from nextscale.infra import storage
from nextscale.infra.document import Document, ImageSegment, format_id
from nextscale.infra.manifest import read_manifest
from nextscale.jobs.media.images import decode

Media = dict[str, bytes]
"""Original bytes by tar member."""

LARGEST_SQUARE = "largest_square"
"""Figure of captioned pictures: pixels per side of the largest square in any of them."""


def tar_bytes(documents: Iterable[tuple[Document, Media]]) -> bytes:
    """A reproducible tar of documents: ordered by sample id, with fixed times, owners and modes."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w|") as tar:
        for document, media in sorted(documents, key=lambda pair: pair[0].sample_id):
            key = format_id(document.sample_id)
            parts = {name.removeprefix(f"{key}."): data for name, data in media.items()}
            for suffix, data in sorted((parts | {"json": document.model_dump_json().encode()}).items()):
                member = tarfile.TarInfo(f"{key}.{suffix}")
                member.size = len(data)
                tar.addfile(member, io.BytesIO(data))
    return buffer.getvalue()


def captioned_units(folder: str) -> list[str]:
    """Paths of the tars in a finished captioned folder, relative to it, in order."""
    return read_manifest(folder).paths(".tar")


def iter_unit(folder: str, tar_path: str) -> Iterator[tuple[Document, Media]]:
    """The documents of one tar, each with its media by member; one document in memory at a time.

    Raises:
        ValueError: a document lacks a member it names.
    """
    media: Media = {}
    with (
        storage.open_input(storage.join(folder, tar_path)) as stream,
        tarfile.open(fileobj=stream, mode="r|*") as tar,
    ):
        for member in filter(tarfile.TarInfo.isreg, tar):
            data = cast(IO[bytes], tar.extractfile(member)).read()
            if not member.name.endswith(".json"):
                media[member.name] = data
                continue
            document = Document.model_validate_json(data)
            named = {s.member for s in document.segments if isinstance(s, ImageSegment)}
            if named != media.keys():
                name = format_id(document.sample_id)
                raise ValueError(f"{tar_path}: document {name} names {named}, has {set(media)}")
            yield document, media
            media = {}


def first_picture(document: Document, media: Media) -> Image.Image:
    """The first picture of a curated document. Curation accepted its size, so no other limit applies.

    Raises:
        DecodeError: its bytes have changed since curation.
    """
    image = next(segment for segment in document.segments if isinstance(segment, ImageSegment))
    return decode(media[image.member], image.width * image.height)
