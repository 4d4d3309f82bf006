"""Write and read curated documents as WebDataset tars. The same documents always give the same bytes.

A tar holds its documents in the order of their sample ids. Each has its media files with their original bytes
(`<id>.0.jpg`), followed by the document itself (`<id>.json`). Nothing is unpacked to disk. The `webdataset`
package can read these tars. It is not used to write them, because importing it loads torch, which most stages
do not need. Jobs write with `tar_writer.py`, and read with `tar_reader.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from PIL import Image

from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.tar_index import pack_files
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.formats.tar_reader import Media as Media
from nextscale.jobs.common.formats.tar_writer import list_files
from nextscale.jobs.common.media.images import decode

LARGEST_SQUARE = "largest_square"
"""The name of the metric that holds the maximum, over all captioned images, of the shorter side in pixels.

This is the side of the largest square that can be cropped from any of the images.
"""


def tar_bytes(documents: Iterable[tuple[Document, Media]]) -> bytes:
    """Build a reproducible tar of documents, sorted by sample id and with fixed times, owners and modes."""
    return pack_files(list_files(documents))


def captioned_units(folder: str) -> list[str]:
    """Return the relative paths of the tars in a finished output folder of curated documents, in order."""
    return read_manifest(folder).paths(".tar")


def iter_unit(folder: str, tar_path: str) -> Iterator[tuple[Document, dict[str, bytes]]]:
    """Yield each document of a tar with the bytes of all its media files; see `CuratedTar` for the errors."""
    return ((document, dict(media)) for document, media in CuratedTar(folder, tar_path))


def iter_documents(folder: str, tar_path: str) -> Iterator[Document]:
    """Yield each document of a tar, without reading its media files."""
    return CuratedTar(folder, tar_path).iter_documents()


def first_picture(document: Document, media: Media) -> Image.Image:
    """Decode the first image of a curated document.

    Curation has accepted the image's size, so the default pixel limit does not apply.

    Raises:
        DecodeError: the image's bytes have changed since curation.
    """
    image = next(segment for segment in document.segments if isinstance(segment, ImageSegment))
    return decode(media[image.member], image.width * image.height)
