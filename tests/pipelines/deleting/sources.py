"""Source folders of photos, edits, pages and clips, and the changes that a user or a disk makes to them."""

import io
import os
import re
from dataclasses import dataclass, field
from pathlib import Path

import cv2
import numpy as np
from PIL import Image, ImageOps
from tests.unified_inputs import write_video
from web_pages import make_text, write_files

NOUNS = {"t2i": "photo", "edit": "edit", "web": "page", "video": "clip"}
"""The word with which the file names of each family start."""

STEM = re.compile(rf"(?:{'|'.join(NOUNS.values())})\d{{3}}")
"""Matches the part of a name that all files, documents and catalogue rows of one record have in common."""


@dataclass(eq=False)
class Record:
    """A photo, an edit, a page or a clip, and what the test knows about its history."""

    family: str
    stem: str
    name: str
    """The name by which commands know the record, which is a path within its source."""
    images: list[bytes] = field(default_factory=list, repr=False)
    """The encoded images. Curation encodes the frames of a clip, so they are added once they are stored."""
    first_frame: np.ndarray | None = field(default=None, repr=False)
    is_curated: bool = False
    is_deleted: bool = False
    has_left: bool = False
    """Whether a run has finished curating the family since the record was deleted."""
    is_pruned: bool = False
    """Whether `clean --prune-images` has run since the record left the dataset."""
    is_purged: bool = False
    may_be_purged: bool = False
    """Whether a purge of the record has started. A killed purge may have done any part of its work."""

    @property
    def is_live(self):
        """Return whether the next run must put the record into the dataset."""
        return not (self.is_deleted or self.may_be_purged)


def make_image(number):
    """Return a small image that resembles the image of no other number."""
    cells = np.random.default_rng([5, number]).integers(256, size=(24, 24, 3), dtype=np.uint8)
    return Image.fromarray(cells).resize((96, 96), Image.Resampling.NEAREST)


def encode(image, kind="PNG"):
    image.save(file := io.BytesIO(), kind)
    return file.getvalue()


def read_first_frame(path):
    capture = cv2.VideoCapture(str(path))
    _, frame = capture.read()
    capture.release()
    return frame[..., ::-1]


class Source:
    """The folder of one family. Its `outage` says why commands cannot read it, and is None if they can."""

    def __init__(self, root: Path, family: str):
        self.family, self.records, self.outage = family, [], None
        self.folder = root / f"{NOUNS[family]}s"
        self.hidden = root / f"unplugged-{family}"
        self.folder.mkdir(parents=True)

    def list_live(self):
        return [record for record in self.records if record.is_live]

    def add(self, number):
        """Write the files of a new record, whose content depends only on `number`."""
        stem, image = f"{NOUNS[self.family]}{number:03}", make_image(number)
        images = {
            "t2i": {f"{stem}.png": image},
            "edit": {f"control/{stem}.png": image, f"target/{stem}.png": ImageOps.invert(image)},
            "web": {f"{stem}.png": image},
            "video": {},
        }[self.family]
        files = {path: encode(one) for path, one in images.items()}
        write_files(self.folder, files)
        name = {"t2i": "{}.png", "edit": "target/{}.png", "web": "{}.md", "video": "{}.mp4"}[self.family]
        record = Record(self.family, stem, name.format(stem), list(files.values()))
        if self.family == "video":
            write_video(self.folder / record.name, number)
            record.first_frame = read_first_frame(self.folder / record.name)
        self.write_caption(record, number)
        self.records.append(record)
        return record

    def write_caption(self, record, number):
        path = self.folder / record.name
        if self.family == "web":
            path.write_text(f"{make_text(number, 10)}\n\n![]({record.stem}.png)\n")
        else:
            text = "Make it a negative" if self.family == "edit" else "coloured squares"
            path.with_suffix(".txt").write_text(f"{text}, take {number}.")

    def delete(self, record):
        for path in list(self.folder.rglob(f"{record.stem}.*")):
            path.unlink()
        record.is_deleted = True

    def set_dates(self, seconds):
        """Give every file a new modification time, as restoring a backup does."""
        for path in self.folder.rglob("*.*"):
            os.utime(path, (seconds, seconds))

    def disappear(self, outage):
        """Take the files away. Leave an empty folder, a broken link or nothing in their place."""
        self.outage = outage
        self.folder.rename(self.hidden)
        if outage == "empty mount point":
            self.folder.mkdir()
        elif outage == "broken link":
            self.folder.symlink_to(self.folder.with_name("nowhere"))

    def come_back(self):
        if self.outage == "empty mount point":
            self.folder.rmdir()
        elif self.outage == "broken link":
            self.folder.unlink()
        self.hidden.rename(self.folder)
        self.outage = None

    def move(self, number):
        """Move the folder for good. The source is unreachable until a run is given the new path."""
        self.folder = self.folder.rename(self.folder.with_name(f"{NOUNS[self.family]}s-{number}"))
        self.outage = "moved"
