"""Choose the images, the clip or the document that the viewer shows for a record, in its family's layout."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from nextscale.infra.families import SOURCE_SPECS, SPECS
from nextscale.infra.family_spec import Layout
from nextscale.jobs.curate.t2i.main_subject.columns import find_crop
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot
from nextscale.pipelines.pages.data.catalogues import Record
from nextscale.pipelines.pages.data.pictures import Card, address, find_candidate_frames, segments

_BARS = "Curation removed the bars around it."


@dataclass(frozen=True)
class Frame:
    """A frame of a clip, with its time since the clip's start, and whether the document shows it."""

    seconds: float
    url: str
    is_chosen: bool


@dataclass(frozen=True)
class Media:
    """The content of the viewer's main area."""

    layout: Layout
    segments: Sequence[tuple[str, str]]
    """The record's `("text", text)` and `("picture", URL)` pairs, in order."""
    note: str = ""
    crop: tuple[int, int, int] | None = None
    """The left, top and side of the square that the document shows, in pixels of the only image."""
    clip: str = ""
    frames: Sequence[Frame] = ()

    @property
    def images(self) -> list[str]:
        """The URLs of the images among the segments."""
        return [content for kind, content in self.segments if kind == "picture"]

    @property
    def texts(self) -> list[str]:
        """The texts among the segments."""
        return [content for kind, content in self.segments if kind == "text"]


def choose_media(home: Snapshot, family: str, card: Card) -> Media:
    """Arrange a record for the viewer. A record that does not suit its family's layout is shown in order."""
    record, layout = card.record, SPECS[family].layout
    document = [] if card.forgotten else segments(home, record)
    measured = [*(("picture", url) for url in card.pictures), *(("text", text) for text in card.texts)]
    media = Media("document", document or measured)
    if layout == "document" or not media.images:
        return media
    source = SOURCE_SPECS.get(family)
    scored = home.find(source.measuring_stage, record.made.partition) if source else None
    if layout == "clip":
        has_times = record.row.get("end") is not None
        return _add_clip(home, record, scored, media, bool(document)) if scored and has_times else media
    if len(media.images) > 1:
        return replace(media, layout=layout if len(media.images) == 2 else "images")
    # The original would show the faces that the document hides.
    is_blurred = bool(document and home.project.recipe.curation.blur_faces)
    return _add_crop(record, None if is_blurred else scored, replace(media, layout="images"))


def _add_crop(record: Record, scored: Made | None, media: Media) -> Media:
    """State a single image's size and crop. If the measuring output is given, show the whole original."""
    row = record.row
    if not isinstance(row.get("width"), int):
        return media
    size, bars = f"{row['width']:,} × {row['height']:,} pixels", f" {_BARS}" * bool(row.get("unpadded_box"))
    if not (crop := find_crop(row)):
        return replace(media, note=f"{size}.{bars}")
    note = f"Cropped to {crop[2]:,} × {crop[2]:,} pixels for training, from an original of {size}.{bars}"
    if scored is None:
        return replace(media, note=note)
    original = address("original", scored, name=row["source"])
    shown = [(kind, original if kind == "picture" else content) for kind, content in media.segments]
    return replace(media, segments=shown, note=note, crop=crop)


def _add_clip(home: Snapshot, record: Record, scored: Made, media: Media, has_document: bool) -> Media:
    """Add a clip's address and its candidate frames. The chosen frames come from its document, if any."""
    row, chosen = record.row, record.row.get("frames") or []
    if has_document and home.project.recipe.curation.blur_faces:
        return replace(media, note="The clip is not played, because its faces are not blurred.")
    urls = find_candidate_frames(home, record) or {(row["start"] + row["end"]) / 2: media.images[0]}
    if has_document and len(chosen) == len(media.images):
        urls |= zip(chosen, media.images, strict=True)
    frames = [Frame(time - row["start"], url, time in chosen) for time, url in sorted(urls.items())]
    clip, note = address("clip", scored, name=row["source"]), _BARS if row.get("crop") else ""
    return replace(media, layout="clip", clip=clip, frames=frames, note=note)
