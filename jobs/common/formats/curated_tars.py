"""Write and read curated documents as WebDataset tars. The same documents always give the same bytes.

A tar holds its documents in the order of their sample ids. Each has its media files with their original bytes
(`<id>.0.jpg`), followed by the document itself (`<id>.json`). Nothing is unpacked to disk. The `webdataset`
package can read these tars. It is not used to write them, because importing it loads torch, which most stages
do not need.
"""

from __future__ import annotations

import io
import tarfile
from collections.abc import Iterable, Iterator
from typing import IO, cast

from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.document import Document, ImageSegment, format_id
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.media.images import decode

Media = dict[str, bytes]
"""The original bytes of a document's media files, keyed by tar member name."""

LARGEST_SQUARE = "largest_square"
"""The name of the metric that holds the maximum, over all captioned images, of the shorter side in pixels.

This is the side of the largest square that can be cropped from any of the images.
"""


def tar_bytes(documents: Iterable[tuple[Document, Media]]) -> bytes:
    """Build a reproducible tar of documents, sorted by sample id and with fixed times, owners and modes."""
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
    """Return the relative paths of the tars in a finished output folder of curated documents, in order."""
    return read_manifest(folder).paths(".tar")


def iter_unit(folder: str, tar_path: str) -> Iterator[tuple[Document, Media]]:
    """Yield each document of a tar with its media files, holding one document in memory at a time.

    Raises:
        ValueError: the media files in the tar differ from the files that a document refers to.
    """
    media: Media = {}
    with (
        storage.open_input(storage.join(folder, tar_path)) as stream,
        open_checked_tar(stream, "r|") as tar,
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
                raise ValueError(f"{tar_path}: document {name} names {named}, but the tar has {set(media)}")
            yield document, media
            media = {}


def iter_documents(folder: str, tar_path: str) -> Iterator[Document]:
    """Yield each document of a tar, without reading its media files."""
    with (
        storage.open_input(storage.join(folder, tar_path)) as stream,
        open_checked_tar(stream) as tar,
    ):
        for member in (one for one in tar if one.isreg() and one.name.endswith(".json")):
            yield Document.model_validate_json(cast(IO[bytes], tar.extractfile(member)).read())


def first_picture(document: Document, media: Media) -> Image.Image:
    """Decode the first image of a curated document.

    Curation has accepted the image's size, so the default pixel limit does not apply.

    Raises:
        DecodeError: the image's bytes have changed since curation.
    """
    image = next(segment for segment in document.segments if isinstance(segment, ImageSegment))
    return decode(media[image.member], image.width * image.height)
