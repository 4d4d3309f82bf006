"""Decide from the bytes of a home's files whether a command has deleted too little or too much.

This module imports nothing from nextscale and interprets no tar index, so a defect in the product's
bookkeeping cannot hide itself. Each `check_*` function yields one message for each violation.
"""

import io
import json
import tarfile
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image
from tests.pipelines.deleting.sources import STEM

DERIVED_COLUMNS = ("thumbnail", "thumbnails", "image_thumbnails", "before", "after", "targets")
"""The Parquet columns with the thumbnails and the image tokens of a record."""

FRAGMENT_BYTES = 256
"""A file holds a part of an image if it has this many bytes from the middle of the image."""


@dataclass
class ScannedFile:
    """The images that were found in one version of a file."""

    stamp: tuple
    cells: set = field(default_factory=set)
    """The binary values of a Parquet file. They are compressed, so a search of the file would miss them."""
    searched: set = field(default_factory=set)
    whole: set = field(default_factory=set)
    partial: set = field(default_factory=set)

    def search(self, data, images):
        for image in images:
            fragment = image[len(image) // 2 :][:FRAGMENT_BYTES]
            if holders := [one for one in (data, *self.cells) if fragment in one]:
                self.partial.add(image)
                if any(image in one for one in holders):
                    self.whole.add(image)
        self.searched |= images


class HomeContents:
    """The images, thumbnails and tokens in all files of a home, as of the latest `scan`."""

    def __init__(self, home):
        self.home, self.files = home, {}
        self.derived = defaultdict(dict)
        """For each record's stem, the thumbnails and tokens that the home has ever had, with their column."""

    def scan(self, records):
        """Read the files that have changed, learn the frames of clips, and search for all known images."""
        earlier, self.files = self.files, {}
        for path in sorted(one for one in self.home.rglob("*") if one.is_file()):
            status = path.stat()
            stamp = status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
            is_unchanged = path in earlier and earlier[path].stamp == stamp
            self.files[path] = earlier[path] if is_unchanged else self._read(path, stamp, records)
        images = {image for record in records for image in record.images}
        for path, file in self.files.items():
            if new := images - file.searched:
                file.search(path.read_bytes(), new)

    def _read(self, path, stamp, records):
        file, data = ScannedFile(stamp), path.read_bytes()
        if data[257:262] == b"ustar":
            learn_frames(read_members(data).values(), records)
        elif data.startswith(b"PAR1") and data.endswith(b"PAR1"):
            table = pq.ParquetFile(pa.BufferReader(data)).read(use_threads=False)
            binary = [one.name for one in table.schema if "binary" in str(one.type)]
            for row in table.to_pylist() if binary else ():
                file.cells.update(iter_binary_values(row))
                if stem := STEM.search(row.get("source") or ""):
                    for column in DERIVED_COLUMNS:
                        self.derived[stem[0]] |= dict.fromkeys(iter_binary_values(row.get(column)), column)
        return file

    def list_whole_images(self):
        return set().union(*(file.whole for file in self.files.values()))

    def find_remains(self, record):
        """Yield the kind and the file of everything that is left of a record's images."""
        of_others = {
            value for stem, values in self.derived.items() if stem != record.stem for value in values
        }
        own = {value: kind for value, kind in self.derived[record.stem].items() if value not in of_others}
        for path, file in self.files.items():
            if not file.partial.isdisjoint(record.images):
                yield "image", path.relative_to(self.home)
            for column in sorted({own[value] for value in file.cells & own.keys()}):
                yield f"column `{column}`", path.relative_to(self.home)


def iter_binary_values(value):
    if isinstance(value, bytes) and value:
        yield value
    elif isinstance(value, dict | list):
        for one in value.values() if isinstance(value, dict) else value:
            yield from iter_binary_values(one)


def read_members(data):
    """Return the files of a tar by name. A tar that a kill has cut short gives its complete members."""
    members = {}
    with suppress(tarfile.ReadError), tarfile.open(fileobj=io.BytesIO(data)) as tar:
        for member in tar:
            members[member.name] = tar.extractfile(member).read()
    return members


def learn_frames(members, records):
    """Add each new JPEG file to the images of the clip that it resembles most. All other images are PNG."""
    clips = [record for record in records if record.first_frame is not None]
    for data in members:
        if data.startswith(b"\xff\xd8") and not any(data in clip.images for clip in clips):
            pixels = np.asarray(Image.open(io.BytesIO(data)), dtype=float)
            distances = [np.abs(pixels - clip.first_frame).mean() for clip in clips]
            clips[np.argmin(distances)].images.append(data)


def find_stem(name):
    return STEM.search(name)[0]


def list_finished(home, stage=""):
    """Return the folders of the finished curated outputs, of all stages or of one."""
    return {path.parent for path in (home / "curated" / stage).rglob("manifest.parquet")}


def read_kept(output):
    """Return the stems of the records that an output's catalogue lists as kept."""
    if not (path := output / "data/catalogue.parquet").exists():
        return set()
    rows = pq.ParquetFile(path).read(["source", "status"]).to_pylist()
    return {find_stem(row["source"]) for row in rows if row["status"] == "kept"}


def is_catalogued(home, record):
    """Return whether any curated catalogue in the home has a row for a record."""
    tables = (pq.ParquetFile(path).read(["source"]) for path in home.glob("curated/**/catalogue.parquet"))
    return any(record.stem in (row.get("source") or "") for table in tables for row in table.to_pylist())


def read_plainly(output):
    """Return the stems of the records that `data/*.tar` gives with all their images, as WebDataset would."""
    stems = set()
    for path in output.glob("data/*.tar"):
        members = read_members(path.read_bytes())
        for document in (json.loads(data) for name, data in members.items() if name.endswith(".json")):
            if all(one["member"] in members for one in document["segments"] if one["kind"] == "image"):
                stems.add(find_stem(document["metadata"]["source"]))
    return stems


def check_purged(contents, records):
    """Check that no file holds an image, a thumbnail or the tokens of a purged record."""
    for record in (one for one in records if one.is_purged):
        for kind, path in dict(contents.find_remains(record)).items():
            yield f"{record.stem} was purged, but the home has its {kind} in {path}"


def check_last_copies(before, after, records, unreachable, trained_on, is_deleting):
    """Check that the home still has every image that cannot be read from its source.

    Args:
        before, after: the whole images in the home before and after a move.
        unreachable: the families whose source cannot be read.
        trained_on: the records in the lineage of the models that are kept.
        is_deleting: whether the move was a `clean` or a purge, which may delete what has left the dataset.
    """
    for record in records:
        if record.may_be_purged or not (before - after).intersection(record.images):
            continue
        if not record.has_left:
            if record.is_deleted:
                yield f"{record.stem} lost its last copy, though no run has curated its family without it"
            elif record.family in unreachable:
                yield f"{record.stem} lost its last copy while its source was unreachable"
        elif not is_deleting:
            yield f"{record.stem} lost its last copy in a move that is neither a clean nor a purge"
        elif record in trained_on and not record.is_pruned:
            yield f"{record.stem} lost its last copy, though a kept model was trained on it"


def check_lineage(lineages, records, trace):
    """Check that `trace(record)` names each model in `lineages` that was trained on one of the records."""
    for record in records:
        expected = {model for model, trained_on in lineages.items() if record in trained_on}
        if expected and not record.may_be_purged and (missing := expected - trace(record)):
            yield f"the trace of {record.stem} no longer names {', '.join(sorted(missing))}"


def check_plain_reading(home, records):
    """Check that the tars of each finished output give all of its unpurged records, or none."""
    purged = {record.stem for record in records if record.may_be_purged}
    for output in sorted(list_finished(home)):
        if (read := read_plainly(output) - purged) and read != (kept := read_kept(output) - purged):
            yield f"the tars of {output.relative_to(home)} give {len(read)} of its {len(kept)} records"


def check_export(folder, records):
    """Check that a family's Parquet export has each live record once, with its images, and nothing else."""
    rows = [row for path in folder.rglob("*.parquet") for row in pq.ParquetFile(path).read().to_pylist()]
    exported = sorted((find_stem(row["source"]), sorted(iter_binary_values(row))) for row in rows)
    expected = sorted((record.stem, sorted(record.images)) for record in records if record.is_live)
    if exported != expected:
        found, wanted = ({stem: len(images) for stem, images in one} for one in (exported, expected))
        yield f"the export has other images than expected: {found} instead of {wanted}"
