"""Read WebDataset tars as streams, in which members with the same key, such as `key.txt`, are adjacent.

Plain `tar` stores files in the order of the disk, which is arbitrary. So if an image has no caption next to
it, or a caption has no image, the tar is read a second time to find the captions elsewhere.

As in WebDataset, a key ends at the first dot of a name, and stands for a sample with one image, `key.jpg`.
Its other images, such as `key.mask.png`, are rejected as `duplicate_key`. If no image has exactly the key's
name, the dots are taken as part of the names, so `key.1.jpg` and `key.2.jpg` are separate records. Every key
gives a record, even if that record is rejected. `key.jpg` and `key.png` are both records, as in a folder.

Nothing is unpacked, so names in a tar cannot reach the disk. Links are followed to other members. A damaged
tar gives its good records, and one record for the damage that says where reading stopped.
"""

from __future__ import annotations

import json
import os
import re
import tarfile
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import groupby

from braceexpand import braceexpand

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import find_end
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, Record, canonical, json_caption
from nextscale.jobs.ingest.sources.classes import name_class
from nextscale.jobs.ingest.sources.drafts import Draft, TarMember
from nextscale.jobs.ingest.sources.files import codec_of
from nextscale.jobs.ingest.sources.layouts.caption_files import (
    decode_caption,
    holds_boxes,
    join_captions,
    named_after,
)
from nextscale.jobs.ingest.sources.layouts.sidecars import parse_sidecar
from nextscale.jobs.ingest.sources.layouts.tar_links import MAX_HELD_BYTES, Links
from nextscale.jobs.ingest.sources.layouts.tars import is_tar, iter_headers, open_tar
from nextscale.jobs.ingest.sources.listings.entries import add_facts, facts_of
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import CAPTIONS, DATA, PICTURES, VIDEOS, of_kind, split
from nextscale.jobs.ingest.sources.readers.edit_files import by_path
from nextscale.jobs.ingest.sources.settings import (
    TripletWebDatasetSource,
    VideoWebDatasetSource,
    WebDatasetSource,
)
from nextscale.jobs.ingest.sources.shards import Shard, in_parts

WANTED = ".tar files"

_CAPTIONS = (*CAPTIONS, "json")
_LABEL = "cls"
_META = re.compile(r"__[^/]*__($|/)")
"""The pattern of the names that WebDataset reserves for members that are not samples."""

_DAMAGE = ("not_a_tar", "truncated_tar")
"""The rejection reasons for a file that is not a tar at all, and for a tar that is damaged part-way."""

_MAX_MEMBERS = 32
"""The approximate number of tar members with the same WebDataset key that are processed at once.

This bounds memory use, because any number of files such as `a.1.jpg` and `a.2.jpg` can share the key `a`.
"""

_MAX_STRAY_BYTES = 256 << 20
"""The memory limit for captions that are not adjacent to their images. Further images are rejected."""


@dataclass(frozen=True)
class _Member:
    """A tar member, with its content if that may be needed, or with the reason why it has no content.

    `name` is the member's path without the extension. `key` is that path up to the first dot of the file
    name.
    """

    key: str
    name: str
    ending: str
    place: str
    data: bytes | None = None
    reason: str | None = None
    detail: str | None = None
    position: TarMember | None = None
    """The member's byte range, if the tar is not compressed."""


def list_shards(source: WebDatasetSource, files: Sequence[FileInfo]) -> list[Shard]:
    """Return one shard per tar, restricted to the tars that the source's `tars` pattern names.

    Raises:
        UserError: a tar that the pattern names does not exist.
    """
    tars = [file for file in files if is_tar(file.uri)]
    if source.tars:
        found = by_path(source.uri, tars)
        named = [os.path.normpath(name) for name in braceexpand(source.tars)]
        if missing := [name for name in named if name not in found]:
            problem = f"{missing[0]} does not exist; {len(missing)} of {len(named)} tars are missing"
            raise UserError(problem, source.uri, "Correct the source's uri in the recipe")
        tars = [found[name] for name in dict.fromkeys(named)]
    listing = Listing()
    for names in (file for file in files if file.uri == _locate_class_names(source)):
        listing.companions.add(names.uri)
        tars = [add_facts(file, json.dumps({"class_names": names.version})) for file in tars]
    listing.extend(Shard(f"{number:06d}", (file,)) for number, file in enumerate(tars))
    return listing


def _locate_class_names(source: WebDatasetSource) -> str:
    """Return the location of the file whose lines name the classes that members `key.cls` give by number."""
    return storage.join(storage.absolute(source.uri), "classnames.txt")


def _read_class_names(source: WebDatasetSource) -> list[str]:
    text, _ = decode_caption(storage.read_range(_locate_class_names(source), 0, MAX_CAPTION_BYTES + 1))
    return [name for line in (text or "").splitlines() if (name := line.strip())]


def read_drafts(source: WebDatasetSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard's tar in order."""
    uri, kind = shard.files[0].uri, _kind(source)
    members = _members(uri, kind, max_bytes)
    find_strays = cache(partial(_find_strays, uri, kind))
    neighbours = cache(partial(_join_captions, uri, kind))
    classes = _read_class_names(source) if "class_names" in facts_of(shard.files[0]) else []
    seen: set[str] = set()
    for key, group in groupby(members, key=lambda member: member.key):
        repeated = key in seen
        for part, is_whole in _iter_parts(group):
            if _is_unpaired(part, kind) or (not is_whole and _has_lone_names(part, kind)):
                strays, images = find_strays().get(key, {}), of_kind(kind, part, _ending)
                if strays and not images and part[-1].reason not in _DAMAGE:
                    continue  # This caption is used when its image is reached.
                names = strays if is_whole else dict.fromkeys([key, *(one.name for one in images)])
                part = [one for name in names for one in strays.get(name, ())] + part
            label = next((one.data.strip() for one in part if one.ending == _LABEL and one.data), b"")
            number = int(label) if label.isdigit() and len(label) < 10 else None
            media = {one.place: one.position or one.data or b"" for one in part}
            for record in _records(part, repeated, source, neighbours):
                record = record.with_fields(metadata=name_class(record.metadata, number, classes))
                yield Draft(record, () if record.reason else (media[record.source],))
            seen.add(key)


def _iter_parts(group: Iterable[_Member]) -> Iterator[tuple[list[_Member], bool]]:
    """Yield the adjacent members of one key in parts, each with whether it surely holds all of them."""
    for number, part in enumerate(in_parts(group, _MAX_MEMBERS, lambda member: member.name)):
        yield part, number == 0 and len(part) < _MAX_MEMBERS


def _has_lone_names(members: list[_Member], kind: frozenset[str]) -> bool:
    """Return whether any image among tar members lacks a caption of its own name, or the reverse."""
    captions = {member.name for member in members if member.ending in _CAPTIONS}
    return captions != {member.name for member in of_kind(kind, members, _ending)}


def _find_strays(uri: str, kind: frozenset[str]) -> dict[str, dict[str, list[_Member]]]:
    """Scan a tar for captions that lie apart from their image, and return them by key and name."""
    pictured: set[str] = set()
    captions: dict[str, dict[str, list[_Member]]] = {}
    held = 0
    for key, group in groupby(_members(uri, kind, 0), key=lambda member: member.key):
        for part, is_whole in _iter_parts(group):
            if images := {member.name for member in of_kind(kind, part, _ending)}:
                pictured.add(key)
            if (images and is_whole) or part[-1].reason in _DAMAGE:
                continue
            for member in (one for one in part if one.ending in _CAPTIONS and one.name not in images):
                if (held := held + len(member.data or b"")) > _MAX_STRAY_BYTES:
                    detail = (
                        f"over {_MAX_STRAY_BYTES} bytes of captions lie apart from their images; sort the tar"
                    )
                    member = replace(member, data=None, reason="too_many_bytes", detail=detail)
                captions.setdefault(key, {}).setdefault(member.name, []).append(member)
    return {key: members for key, members in captions.items() if key in pictured}


def _join_captions(uri: str, kind: frozenset[str]) -> bytes:
    return join_captions(one.data for one in _members(uri, kind, 0) if one.data)


def _is_unpaired(members: list[_Member], kind: frozenset[str]) -> bool:
    """Return whether a key's members are images without a caption, or captions without an image."""
    has_caption = any(member.ending in _CAPTIONS for member in members)
    return members[-1].reason not in _DAMAGE and has_caption != bool(of_kind(kind, members, _ending))


def _kind(source: WebDatasetSource) -> frozenset[str]:
    return VIDEOS if isinstance(source, VideoWebDatasetSource) else PICTURES


def _ending(member: _Member) -> str:
    return member.ending


def _records(
    members: list[_Member], repeated: bool, source: WebDatasetSource, neighbours: Callable[[], bytes]
) -> Iterator[Record]:
    """Yield the image records for the tar members that share one WebDataset key (sample name).

    If the last member is damaged, a single record for the damage replaces all members with that member's
    name.
    """
    last = members[-1]
    if last.reason not in _DAMAGE:
        yield from _pictures(members, repeated, source, neighbours)
        return
    if whole := [member for member in members if member.name != last.name]:
        yield from _pictures(whole, repeated, source, neighbours)
    yield Record(last.place, reason=last.reason, detail=last.detail)


def _pictures(
    group: list[_Member], repeated: bool, source: WebDatasetSource, neighbours: Callable[[], bytes]
) -> Iterator[Record]:
    """Yield a record for each image of one key. Extra images are rejected as `duplicate_key`."""
    found = of_kind(_kind(source), group, _ending)
    if repeated:
        detail = "this key appeared earlier in the tar; members of a key must be adjacent"
        for member in found or group[:1]:
            yield Record(member.place, reason="duplicate_key", detail=detail)
        return
    if not found:
        endings = ", ".join(dict.fromkeys(member.ending for member in group))
        yield Record(group[0].place, reason="no_image", detail=f"no image for this key, only {endings}")
        return
    sample = next((member for member in found if member.name == member.key), None)
    versions = _versions(found, source)
    for member in found:
        same = versions[(sample or member).name]
        first = next(iter(same.values()))
        if member is not same.get(member.ending):
            yield Record(member.place, reason="duplicate_key", detail=f"same key as {first.place}")
            continue
        own = _caption_member(member, group, same)
        mark = f"shares the caption {own.place}" if own else f"shares the key of {first.place}"
        is_shared = any(
            _caption_member(one, group, same) is own for one in same.values() if one is not member
        )
        if own and own.reason == "too_many_bytes" and not member.reason:
            member = replace(member, reason=own.reason, detail=own.detail)
        yield Record(
            member.place,
            None,
            *_caption(own, source.caption_key, neighbours),
            reason=member.reason,
            detail=member.detail or (mark if is_shared else None),
            metadata=_metadata(member, group, source.caption_key),
        )


def _versions(found: list[_Member], source: WebDatasetSource) -> dict[str, dict[str, _Member]]:
    """Group images by name, keeping the first member for each known extension.

    A triplet source keeps only one image per name, because a second image may be the triplet's input.
    """
    several = frozenset() if isinstance(source, TripletWebDatasetSource) else _kind(source)
    versions: dict[str, dict[str, _Member]] = {}
    for member in found:
        if member.name not in versions or member.ending in several:
            versions.setdefault(member.name, {}).setdefault(member.ending, member)
    return versions


def _caption_member(picture: _Member, group: list[_Member], endings: Collection[str]) -> _Member | None:
    """Choose an image's caption member: one with the image's own name, or else one with its key.

    Text files take precedence over `.json`. `endings` are the extensions of all images with this image's
    name. They ensure that `a.png.txt` is not used for `a.jpg` if `a.png` also exists.
    """
    captions = [member for member in group if member.ending in _CAPTIONS]
    if picture.name != picture.key:
        captions = [member for member in captions if member.name in (picture.name, picture.key)]
    if len(endings) > 1:
        own = [member for member in captions if named_after(member.place) == picture.ending]
        captions = own or [member for member in captions if not named_after(member.place)]

    def rank(member: _Member) -> tuple[bool, bool, int]:
        return member.ending == "json", member.name != picture.name, _CAPTIONS.index(member.ending)

    return min(captions, key=rank, default=None)


def _caption(
    member: _Member | None, caption_key: str, neighbours: Callable[[], bytes]
) -> tuple[str | None, str | None]:
    if member is None:
        return None, None
    if member.data is None:
        return None, "caption_invalid"
    text, problem = decode_caption(member.data, neighbours)
    if text is None or member.ending != "json":
        return None if text and holds_boxes(text) else text, problem
    try:
        return json_caption(json.loads(text).get(caption_key))
    except ValueError, AttributeError, RecursionError:
        return None, "caption_invalid"


def _metadata(picture: _Member, group: list[_Member], caption_key: str) -> str | None:
    """Return an image's metadata from its `.json` in the tar, as JSON without the field `caption_key`.

    A `.json` with the image's own name is preferred to one that only shares its WebDataset key.
    """
    sidecars = [member for member in group if member.ending == "json"]
    own = _caption_member(picture, sidecars, {one.ending for one in group} & PICTURES)
    values = parse_sidecar(own.data) if own else {}
    return canonical({name: value for name, value in values.items() if name != caption_key})


def _members(uri: str, kind: frozenset[str], max_bytes: int) -> Iterator[_Member]:
    """Yield the members of a tar in order. If the tar is damaged, a final member describes the damage.

    When videos are read, images are skipped, because they may be all the frames of a video.
    """
    besides = PICTURES - kind
    names: Counter[str] = Counter()
    place = f"{uri}#"
    current: _Member | None = None
    offset = 0
    links = Links(uri, max(max_bytes, MAX_CAPTION_BYTES + 1))
    try:
        with storage.open_input(uri) as stream, ExitStack() as stack:
            is_plain = codec_of(stream) is None
            tar = stack.enter_context(open_tar(stream, "r|"))
            for header in iter_headers(tar):
                offset = header.offset
                current = _describe(uri, header, names)
                if current is not None and current.ending not in besides:
                    place = current.place
                    member = _load(current, tar, header, links, max_bytes)
                    if is_plain and header.isreg() and not header.issparse():
                        position = TarMember(uri, header.size, "", header.offset_data, member.data)
                        member = replace(member, position=position)
                    yield member
                current = None
                offset = find_end(header)
    except tarfile.TarError as error:
        reason, detail = _DAMAGE[bool(names)], f"{error} at byte {offset}, after {place}"
        damaged = current or _Member(f"{place} damaged", f"{place} damaged", "", place)
        yield replace(damaged, place=f"{place} damaged", data=None, reason=reason, detail=detail)


def _describe(uri: str, header: tarfile.TarInfo, names: Counter[str]) -> _Member | None:
    """Describe a tar member by its WebDataset key, name, extension and location, without reading it.

    Return None for folders, junk files and WebDataset's reserved names. If a name occurs again in the tar,
    its location gets a suffix such as `@2`.
    """
    path = header.name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    names[path] += 1
    if header.isdir() or storage.is_leftover(path) or _META.match(path):
        return None
    name, ending = split(path.removeprefix("./"))
    folder, slash, base = name.rpartition("/")
    number = f"@{names[path]}" if names[path] > 1 else ""
    return _Member(f"{folder}{slash}{base.partition('.')[0]}", name, ending, f"{uri}#{path}{number}")


def _load(
    member: _Member, tar: tarfile.TarFile, header: tarfile.TarInfo, links: Links, max_bytes: int
) -> _Member:
    """Return a member with its content loaded, unless it is too large, not a file, or not needed."""
    is_caption = member.ending in (*_CAPTIONS, _LABEL)
    file = links.target(header) if header.islnk() or header.issym() else header
    if file is None or not file.isreg():
        return replace(member, reason="not_an_image", detail="a broken link within the tar, or a device file")
    if not is_caption and member.ending in DATA:
        return member
    if not is_caption and file.size > max_bytes:
        return replace(member, reason="too_many_bytes", detail=f"{file.size} bytes, the limit is {max_bytes}")
    limit = min(file.size, MAX_CAPTION_BYTES + 1) if is_caption else file.size
    if file is header:
        content = tar.extractfile(header)
        return replace(member, data=content.read(limit) if content else b"")
    if (data := links.read(file, limit)) is None:
        detail = f"links lead to more than {MAX_HELD_BYTES} bytes; decompress the tar"
        return replace(member, reason="too_many_bytes", detail=detail)
    return replace(member, data=data)
