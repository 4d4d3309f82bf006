"""Write curated documents, as a whole tar or as references to the images that the home already has."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import REDACTED, Document, format_id
from nextscale.infra.outputs.manifest import FileEntry, Output
from nextscale.jobs.common.formats.known_images import KnownImages, read_indexes
from nextscale.jobs.common.formats.tar_index import (
    DAMAGED,
    INDEX,
    Member,
    TarIndex,
    hash_members,
    index_files,
    lay_out,
    locate_image_folder,
    measure_tar,
    pack_files,
    unpack_files,
    with_suffix,
)
from nextscale.jobs.common.formats.tar_reader import Media

SMALL_TAR_BYTES = 128 << 10
"""The size below which a tar is written whole and gets no index, which would save little."""

_VERIFIED_BYTES = 16 << 10


class SharingOutput(Output):
    """An output folder whose tars may refer to `images`, unless they are smaller than `min_bytes`."""

    def __init__(self, uri: str, images: KnownImages, min_bytes: int = SMALL_TAR_BYTES) -> None:
        super().__init__(uri)
        self.images, self.min_bytes = images, min_bytes


def get_known_images(output: Output) -> KnownImages:
    """Return the images that an output may refer to. Without sharing, there are none."""
    return output.images if isinstance(output, SharingOutput) else KnownImages()


def publish_documents(output: Output, path: str, documents: Iterable[tuple[Document, Media]]) -> FileEntry:
    """Publish documents as the tar `path`, and return its manifest entry.

    Known images are read only if the tar is written whole.

    Raises:
        UserError: the storage does not return what was written.
    """
    pairs = sorted(documents, key=lambda pair: pair[0].sample_id)
    redacted = sum(document.metadata.get(REDACTED, 0) for document, _ in pairs)
    return _publish_sorted(output, path, pairs).model_copy(update={"redacted": redacted})


def _publish_sorted(output: Output, path: str, pairs: list[tuple[Document, Media]]) -> FileEntry:
    uri = storage.join(output.uri, path)
    previous = next(read_indexes([uri], skip_damaged=True), None)
    # A restored tar must keep its identity, even if `share_images` has changed since it was written.
    if previous and previous.identity == hash_members(previous.members):
        output = SharingOutput(output.uri, get_known_images(output), 0)
    if not isinstance(output, SharingOutput):
        return _publish_unshared(output, path, pairs, SMALL_TAR_BYTES)
    members, new = _describe_members(pairs, output.images)
    if (size := measure_tar(members)) < output.min_bytes:
        return _publish_unshared(output, path, pairs, output.min_bytes)
    # A tar from before sharing was turned on keeps its identity, or everything after it would be stale.
    content = hash_members(members)
    identity = output.images.identities.get(content, content)
    identity = previous.identity if previous and hash_members(previous.members) == content else identity
    # A whole tar is restored in place, because other outputs may refer to it.
    if not any(one.tar for one in members) or (previous and uri in previous.tars) or storage.exists(uri):
        media = {name: some for _, some in pairs for name in some}
        files = [(one.name, one.content or new.get(one) or media[one.name][one.name]) for one in members]
        checksum = _publish_verified(uri, pack_files(files))
        if all(one.is_document for one in members):
            members = lay_out(members, uri)
        else:
            members = [
                one if one.content else at for one, at in zip(members, lay_out(members, uri), strict=True)
            ]
    else:
        distinct = {one.sha256: (one.name, data) for one, data in new.items()}
        stored = {one.sha256: one for one in store_images(locate_image_folder(uri), list(distinct.values()))}
        checksum, members = "", [one.stored_as(stored[one.sha256]) if one in new else one for one in members]
    TarIndex(uri, members, identity).publish()
    storage.remove(with_suffix(uri, DAMAGED))
    return FileEntry(path=path, bytes=size, sha256=checksum, rows=len(pairs), content=identity)


def list_files(documents: Iterable[tuple[Document, Media]]) -> list[tuple[str, bytes]]:
    """Return the names and the bytes of the documents' tar members, in the order of their sample ids."""
    files = []
    for document, media in sorted(documents, key=lambda pair: pair[0].sample_id):
        key = format_id(document.sample_id)
        own = {f"{key}.{name.removeprefix(f'{key}.')}": data for name, data in media.items()}
        files += sorted((own | {f"{key}.json": document.model_dump_json().encode()}).items())
    return files


def store_images(folder: str, files: Sequence[tuple[str, bytes]]) -> Sequence[Member]:
    """Write names and bytes to a tar in `folder` that is named by its content, and return its members."""
    if not files:
        return ()
    index = plan_image_tar(folder, [Member.of(*file) for file in files])
    index.publish()
    _publish_verified(index.uri, pack_files(files))
    storage.remove(with_suffix(index.uri, DAMAGED))
    return index.members


def plan_image_tar(folder: str, members: Sequence[Member]) -> TarIndex:
    """Return the index that a tar with these members has in a folder below `shared-images/`."""
    uri = storage.join(folder, f"{hash_members(members)[:32]}.tar")
    return TarIndex(uri, lay_out(members, uri))


def share_whole_tars(output: Output, files: Sequence[FileEntry]) -> list[FileEntry]:
    """If any tar of an unfinished output is shared, share all of them, and return the new manifest entries.

    A program that reads `data/*.tar` would otherwise take the whole tars for the complete output. The entries
    keep their identities. No other output may refer to the tars.
    """
    tars = {storage.join(output.uri, one.path): one for one in files if one.path.endswith(".tar")}
    stored = {one.uri for one in storage.list_files(storage.join(output.uri, "data"))} if tars else set()
    if stored.issuperset(tars):
        return list(files)

    def share(uri: str) -> None:
        if not (index := next(read_indexes([uri]), None)):
            (index := index_files(uri, unpack_files(storage.read_bytes(uri)), tars[uri].identity)).publish()
        moved = plan_image_tar(locate_image_folder(uri), index.members)
        moved.publish()
        storage.copy(uri, moved.uri)
        storage.remove(with_suffix(moved.uri, DAMAGED))
        pairs = zip(index.members, moved.members, strict=True)
        replace(index, members=[one if one.content else at for one, at in pairs]).publish()
        storage.remove(uri)

    storage._concurrently(share, sorted(stored & tars.keys()), output.uri)
    return [
        one.model_copy(update={"sha256": "", "content": one.identity}) if one.path.endswith(".tar") else one
        for one in files
    ]


def link_tar(source: str, target: str) -> None:
    """Give a whole tar a second name, or copy it if the storage has no hard links. Its index is copied."""
    storage.copy(source, target)
    for index in read_indexes([source]):
        pairs = zip(index.members, lay_out(index.members, target), strict=True)
        replace(index, uri=target, members=[one if one.content else at for one, at in pairs]).publish()
        storage.remove(with_suffix(target, DAMAGED))


def _describe_members(
    pairs: Sequence[tuple[Document, Media]], images: KnownImages
) -> tuple[list[Member], dict[Member, bytes]]:
    """Return a tar's members, in which only known images have a location, and the other images' bytes."""
    members, new = [], {}
    for document, media in pairs:
        known = images.find_members(document)
        for name in sorted(media):
            if name not in known:
                known[name] = Member.of(name, data := media[name])
                new[known[name]] = data
            members.append(known[name])
        text = document.model_dump_json().encode()
        members.append(Member.holding(f"{format_id(document.sample_id)}.json", text))
    return members, new


def _publish_unshared(
    output: Output, path: str, pairs: Sequence[tuple[Document, Media]], min_bytes: int
) -> FileEntry:
    """Publish a whole tar that its checksum identifies, with an index if it has at least `min_bytes`."""
    uri, data = storage.join(output.uri, path), pack_files(files := list_files(pairs))
    checksum = _publish_verified(uri, data)
    if len(data) >= min_bytes:
        index_files(uri, files, checksum).publish()
    else:
        storage.remove(with_suffix(uri, INDEX))  # An interrupted attempt may have had more documents.
    storage.remove(with_suffix(uri, DAMAGED))
    return FileEntry(path=path, bytes=len(data), sha256=checksum, rows=len(pairs))


def _publish_verified(uri: str, data: bytes) -> str:
    """Write a file and return its SHA-256. Reading its end back also proves that it has the right size."""
    checksum, start = storage.publish_bytes(uri, data), max(0, len(data) - _VERIFIED_BYTES)
    if storage.read_range(uri, start, _VERIFIED_BYTES + 1) != data[start:]:
        raise UserError(
            "the stored tar differs from what was written", uri, "Check the storage, and run again"
        )
    return checksum
