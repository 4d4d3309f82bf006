"""Define the *draft*, which is what every format gives for a record: its fields, and where its media are.

A format never opens an image or a video that it can refer to. `media.py` loads the media of all formats, and
`record_table.py` stores drafts.
"""

from __future__ import annotations

import builtins
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import AnyRecord, DialogueRecord

MAX_PICTURES = 16
"""The maximum number of images per record, since they are in memory together. Pages have their own limit."""


@dataclass(frozen=True)
class TarMember(FileInfo):
    """A member of an uncompressed tar. `uri` and `version` are those of the tar, but `bytes` is its own."""

    offset: int
    data: builtins.bytes | None = field(default=None, compare=False, repr=False)
    """The member's content, if it has been read on the way. It is never stored."""


@dataclass(frozen=True)
class Unusable:
    """An image or video that cannot be loaded. Its record gets the reason, unless it is left out anyway."""

    reason: str
    detail: str | None = None


Medium = bytes | str | FileInfo | Unusable
"""An image or a video: its bytes, its URL, or its file, which may be a member of a zip file or a tar."""


@dataclass(slots=True)  # A frozen class takes three times as long to build.
class Draft:
    """A record whose images or video are not loaded yet. A draft without `media` is the complete record."""

    record: AnyRecord
    media: tuple[Medium, ...] = ()
    """The record's images in order, with the output of an edit last, or its video."""
    view: tuple[int, int, int] | None = None
    """For an image of views side by side: this view's number, the number of views, and the margin."""
    finish: Callable[[], Draft] | None = None
    """A function that returns the whole draft, if that is costly. Until then, only the name is final.

    A record that is not requested, or whose files are unchanged, is never finished.
    """
    files: tuple[FileInfo, ...] = ()
    """All listed files that decide the result of `finish`, such as a caption file, or none if unknown."""

    def complete(self) -> Draft:
        """Return the draft after its `finish`."""
        return self.finish() if self.finish else self

    def map(self, change: Callable[[Draft], Draft]) -> Draft:
        """Apply a change to the whole draft: now, or else when the draft is finished."""
        if (finish := self.finish) is None:
            return change(self)
        return replace(self, finish=lambda: change(finish()))

    def reject(self, reason: str, detail: str | None) -> Draft:
        """Return a draft of the same record that has a rejection reason and nothing to load."""
        emptied = {"turns": ()} if isinstance(self.record, DialogueRecord) else {}
        return Draft(self.record.with_fields(reason=reason, detail=detail, **emptied))

    def with_media(self, media: Sequence[Medium]) -> Draft:
        """Return the draft with its images or its video, or reject it if it has too many images."""
        if len(media) > MAX_PICTURES:
            detail = f"{len(media)} images, more than the {MAX_PICTURES} that any source may have"
            return self.reject("too_many_pictures", detail)
        return Draft(self.record, tuple(media), self.view)


def list_urls(draft: Draft) -> list[str]:
    """Return the URLs of the images that must be downloaded for a draft."""
    return [one.encode("utf-8", "replace").decode() for one in draft.media if isinstance(one, str)]
