"""Load the images or the video of a draft. This is the only module that opens a source's media."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TypeIs, cast

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.jobs.ingest.sources import AnyRecord, EditRecord, Record, VideoRecord
from nextscale.jobs.ingest.sources.drafts import Draft, Medium, TarMember, Unusable
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, name_in_archive, read_file
from nextscale.jobs.ingest.sources.listings.changed_files import CHANGED_DETAIL, has_changed, is_missing_file

_MAX_COMBINED_BYTES = 256 << 20
"""The maximum size of an image that holds several views. A stage's own limit applies to each view."""

_MAX_GAP_BYTES = 16 << 10
"""The largest distance at which two tar members share a request. It leaves room for headers and captions."""

_BATCH_BYTES = 16 << 20
"""The size from which the neighbouring members of a tar are read with another request."""

_CHANGED = Unusable(SOURCE_CHANGED, CHANGED_DETAIL)


def load_record(draft: Draft, max_bytes: int) -> AnyRecord:
    """Return a draft's record with its media, or with the reason why they cannot be loaded.

    `max_bytes` limits each image or video. A video that is a plain file is only given by its location.
    """
    draft = draft.complete()
    record, media = draft.record, draft.media
    if not media:
        return record
    if draft.view:
        media = (_cut_view(media[0], *draft.view),)
    if problem := next(filter(None, (_check(one, max_bytes) for one in media)), None):
        return draft.reject(problem.reason, problem.detail).record
    if isinstance(record, VideoRecord) and _is_plain_file(media[0]):
        return record.with_fields(video=media[0].uri)
    loaded: list[bytes] = []
    for one in media:
        if isinstance(data := read_medium(one, max_bytes), Unusable):
            return draft.reject(data.reason, data.detail).record
        loaded.append(data)
    match record:
        case EditRecord():
            return record.with_fields(inputs=tuple(loaded[:-1]), output=loaded[-1])
        case VideoRecord():
            return record.with_fields(video=loaded[0])
        case Record():
            return record.with_fields(image=loaded[0])
    return record.with_fields(images=tuple(loaded))


def read_medium(medium: Medium, max_bytes: int) -> bytes | Unusable:
    """Return the bytes of an image or video of at most `max_bytes`, or the reason why it is unusable."""
    if problem := _check(medium, max_bytes):
        return problem
    if not isinstance(medium, FileInfo):
        return cast(bytes, medium)
    try:
        if isinstance(medium, TarMember):
            data = medium.data or storage.read_range(medium.uri, medium.offset, medium.bytes)
            return data if len(data) == medium.bytes else _CHANGED
        data = read_file(medium)
    except DamagedZipError as error:
        return Unusable("damaged", str(error))
    except UserError as error:
        if not is_missing_file(error):
            raise
        return _CHANGED
    return _CHANGED if has_changed(medium, compare_time=False) else data


def read_neighbours(drafts: Iterable[Draft], max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts, with the content of the tar members that are close enough to share a request."""
    run: list[tuple[Draft, TarMember]] = []
    for draft in drafts:
        member = draft.media[0] if len(draft.media) == 1 else None
        if not isinstance(member, TarMember) or member.data is not None or member.bytes > max_bytes:
            member = None
        if run and not (member and _continues(run[0][1], run[-1][1], member)):
            yield from _read_run(run)
            run = []
        if member:
            run.append((draft, member))
        else:
            yield draft
    yield from _read_run(run)


def count_bytes(medium: Medium) -> int:
    """Return the size of an image or video, which is 0 if it is unusable or not downloaded."""
    return len(medium) if isinstance(medium, bytes) else medium.bytes if isinstance(medium, FileInfo) else 0


def refuse_size(size: int, max_bytes: int) -> Unusable | None:
    """Return the reason why an image, a video or a text is too large, or None if it is within the limit."""
    return Unusable("too_many_bytes", f"{size} bytes, the limit is {max_bytes}") if size > max_bytes else None


def _check(medium: Medium, max_bytes: int) -> Unusable | None:
    """Return the reason why a medium is unusable, as far as that is known without reading it."""
    if isinstance(medium, str):
        return Unusable("bad_path", "a URL; to download it, add `fetch: {}` to the source")
    return medium if isinstance(medium, Unusable) else refuse_size(count_bytes(medium), max_bytes)


def _is_plain_file(medium: Medium) -> TypeIs[FileInfo]:
    return isinstance(medium, FileInfo) and not isinstance(medium, TarMember) and not name_in_archive(medium)


def _continues(first: TarMember, last: TarMember, member: TarMember) -> bool:
    gap, size = member.offset - last.offset - last.bytes, member.offset + member.bytes - first.offset
    return member.uri == first.uri and 0 <= gap <= _MAX_GAP_BYTES and size <= _BATCH_BYTES


def _read_run(run: Sequence[tuple[Draft, TarMember]]) -> Iterator[Draft]:
    """Read neighbouring members with one request. A single member is left to `read_medium`."""
    if len(run) < 2:
        yield from (draft for draft, _ in run)
        return
    first, last = run[0][1], run[-1][1]
    whole = replace(first, bytes=last.offset + last.bytes - first.offset)
    block = read_medium(whole, whole.bytes)
    for draft, one in run:
        data = block[one.offset - first.offset :][: one.bytes] if isinstance(block, bytes) else None
        yield replace(draft, media=(replace(one, data=data),))


def _cut_view(image: Medium, view: int, views: int, margin: int) -> bytes | Unusable:
    # Discovery imports this module, and should not load the image decoders.
    from nextscale.jobs.common.media.images import DecodeError
    from nextscale.jobs.ingest.sources.mapped.views import split_views

    data = read_medium(image, _MAX_COMBINED_BYTES)
    try:
        return split_views(data, views, margin)[view] if isinstance(data, bytes) else data
    except DecodeError as error:
        return Unusable(error.reason, error.detail)
