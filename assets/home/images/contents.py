"""This module lists what the tars below a folder hold. It reads no manifest and no catalogue."""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import IO, cast

from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.jobs.common.formats.known_images import read_indexes
from nextscale.jobs.common.formats.tar_index import INDEX, PURGED, Member, TarIndex, measure_tar, with_suffix

_MAX_DOCUMENT_BYTES = 64 << 20
"""The size above which a JSON member is only hashed, because a user's own tar may hold anything."""


def list_sizes(*folders: str) -> dict[str, int]:
    """Return the size in bytes of every file below some folders, by its URI."""
    return {file.uri: file.bytes for folder in folders for file in storage.list_files(folder)}


def iter_contents(
    files: Mapping[str, int], on_damage: Callable[[str], object] = lambda _uri: None
) -> Iterator[TarIndex]:
    """Yield the members of every whole or shared tar among some files, which map URIs to sizes.

    A file that its index does not describe, as after an interrupted move, is scanned and yielded as well.
    `on_damage` receives the URI of each file that cannot be scanned.
    """
    described = set()
    indexed = [with_suffix(uri, ".tar") for uri in files if uri.endswith(INDEX)]
    for index in read_indexes(indexed, skip_damaged=True):
        if index.uri in index.tars and measure_tar(index.members) == files.get(index.uri):
            described.add(index.uri)
        yield index
    for uri, size in files.items():
        if uri.endswith((".tar", f".tar{PURGED}")) and uri not in described:
            try:
                yield _scan_tar(uri, size)
            except tarfile.TarError:
                on_damage(uri)


def _scan_tar(uri: str, size: int) -> TarIndex:
    """Describe the members of a tar file. An image is read only if no document states its checksum."""
    with storage.open_input(uri) as stream, open_checked_tar(stream) as tar:
        headers, documents, stated = list[tarfile.TarInfo](), dict[str, bytes](), dict[str, bytes]()
        for header in (one for one in tar if one.isreg()):
            headers.append(header)
            if header.name.endswith(".json") and header.size <= _MAX_DOCUMENT_BYTES:
                documents[header.name] = data = cast(IO[bytes], tar.extractfile(header)).read()
                stated |= {header.name: hashlib.sha256(data).digest()} | _read_stated_checksums(data)
        members = []
        for header in headers:
            checksum = stated.get(header.name) or _hash_member(tar, header)
            located = Member(header.name, header.size, checksum, uri, size, header.offset_data)
            members.append(located._replace(content=documents.get(header.name)))
    return TarIndex(uri, members)


def _read_stated_checksums(data: bytes) -> dict[str, bytes]:
    with suppress(ValueError):  # The JSON of a download, or of a user's own tar, is no document.
        images = (one for one in Document.model_validate_json(data).segments if isinstance(one, ImageSegment))
        return {one.member: bytes.fromhex(one.sha256) for one in images}
    return {}


def _hash_member(tar: tarfile.TarFile, header: tarfile.TarInfo) -> bytes:
    digest, file = hashlib.sha256(), cast(IO[bytes], tar.extractfile(header))
    while block := file.read(1 << 20):
        digest.update(block)
    return digest.digest()
