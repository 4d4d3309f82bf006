"""Find the files that a table's rows refer to by path, and load the images or the video of a record.

Paths are resolved when the source is listed, by the same rules as in a folder's `metadata.csv`. Each file is
stored in its shard with the paths that lead to it. So a worker can only open files that were listed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.jobs.ingest.sources import (
    AnyRecord,
    DialogueRecord,
    EditRecord,
    PageRecord,
    Record,
    TextRecord,
    VideoRecord,
)
from nextscale.jobs.ingest.sources.layouts.paths import Finder, PathError
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, name_in_archive, read_file
from nextscale.jobs.ingest.sources.listings.changed_files import CHANGED_DETAIL, has_changed, is_missing_file
from nextscale.jobs.ingest.sources.listings.entries import facts_of, with_facts
from nextscale.jobs.ingest.sources.mapped.cells import Media, is_url
from nextscale.jobs.ingest.sources.mapped.drafts import Draft
from nextscale.jobs.ingest.sources.readers.edit_files import leaves
from nextscale.jobs.ingest.sources.readers.texts import checked

_MAX_COMBINED_BYTES = 256 << 20
"""The maximum size of an image that holds several views. A stage's own limit applies to each view."""


class UnusableError(Exception):
    """The error for an image or video that cannot be loaded. Its arguments are the reason and the detail."""


def find_files(finder: Finder, paths: Iterable[str]) -> list[FileInfo]:
    """Return the files that a shard's paths lead to, each with these paths in its facts."""
    found = defaultdict[FileInfo, list[str]](list)
    for path in dict.fromkeys(paths):
        with suppress(PathError):
            found[finder.find(path)].append(path)
    return [with_facts(file, paths=own) for file, own in found.items()]


class Loader:
    """A loader that completes the drafts of one shard with their images or videos."""

    def __init__(
        self, uri: str, files: Iterable[FileInfo], max_bytes: int, views: int = 1, margin: int = 0
    ) -> None:
        """Prepare to load from `files`, the listed files of a shard of the source at `uri`.

        `max_bytes` limits each image, video or text. See `split_views` for `views` and `margin`.
        """
        self._uri, self._max_bytes, self._views, self._margin = uri, max_bytes, views, margin
        self._files = {path: file for file in files for path in facts_of(file).get("paths", ())}

    def load(self, draft: Draft, downloads: Mapping[str, bytes] = {}) -> AnyRecord:
        """Return a draft's complete record, or the record with the reason why its media cannot be loaded.

        `downloads` holds the images that were downloaded for the draft, by URL.
        """
        record = draft.record
        if record.reason:
            return record
        assert not isinstance(record, PageRecord), "pages have their own loader"
        try:
            if isinstance(record, TextRecord):
                found = checked(record.source, record.text or "", self._max_bytes)
                return replace(found, subset=record.subset, split=record.split)
            if isinstance(record, VideoRecord):
                return replace(record, video=self._locate_video(draft.media[0]))
            media = [downloads.get(one, one) if isinstance(one, str) else one for one in draft.media]
            if self._views > 1:
                media = [self._cut_view(media[0], draft.view)]
            return _with_images(record, [self.read(one, self._max_bytes) for one in media])
        except UnusableError as error:
            return draft.reject(*error.args).record

    def _locate_video(self, video: Media) -> bytes | str:
        """Return the location of a video that is a plain file, and the bytes of any other video."""
        if is_url(video):
            raise UnusableError("bad_path", "a URL; download the video, and name its file")
        if isinstance(video, str) and not name_in_archive(file := self._find(video, self._max_bytes)):
            return file.uri
        return self.read(video, self._max_bytes)

    def _cut_view(self, image: Media, view: int) -> bytes:
        # Discovery imports this module, and should not load the image decoders.
        from nextscale.jobs.common.media.images import DecodeError
        from nextscale.jobs.ingest.sources.mapped.views import split_views

        # A limit of 0 bytes requests only the names of the records.
        data = self.read(image, _MAX_COMBINED_BYTES if self._max_bytes else 0)
        try:
            return split_views(data, self._views, self._margin)[view]
        except DecodeError as error:
            raise UnusableError(error.reason, error.detail) from error

    def read(self, media: Media, limit: int) -> bytes:
        """Return the bytes of an image or video of at most `limit` bytes, or raise an `UnusableError`."""
        if isinstance(media, bytes):
            _require_size(len(media), limit)
            return media
        file = self._find(media, limit)
        try:
            data = read_file(file)
        except DamagedZipError as error:
            raise UnusableError("damaged", str(error)) from error
        except UserError as error:
            if not is_missing_file(error):
                raise
            raise UnusableError(SOURCE_CHANGED, CHANGED_DETAIL) from error
        if has_changed(file, compare_time=False):
            raise UnusableError(SOURCE_CHANGED, CHANGED_DETAIL)
        return data

    def _find(self, path: str, limit: int) -> FileInfo:
        if is_url(path):
            raise UnusableError("bad_path", "a URL; to download it, add `fetch: {}` to the source")
        if (file := self._files.get(path)) is None:
            is_inside = path.startswith(f"{storage.absolute(self._uri).rstrip('/')}/")
            if ".." in path.split("/") or (storage.is_absolute(path) and not is_inside):
                raise UnusableError("bad_path", f"{path!a:.200} is not a file in the source's folder")
            raise UnusableError("no_file", f"{path!a:.200} matches no file, or several")
        if leaves(self._uri, file):
            raise UnusableError("bad_path", f"{path!a:.200} is a link out of the source's folder")
        _require_size(file.bytes, limit)
        return file


def _require_size(size: int, limit: int) -> None:
    if size > limit:
        raise UnusableError("too_many_bytes", f"{size} bytes, the limit is {limit}")


def _with_images(record: Record | EditRecord | DialogueRecord, images: Sequence[bytes]) -> AnyRecord:
    if isinstance(record, EditRecord):
        return replace(record, inputs=tuple(images[:-1]), output=images[-1])
    if isinstance(record, DialogueRecord):
        return replace(record, images=tuple(images))
    return replace(record, image=images[0])
