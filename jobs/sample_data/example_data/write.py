"""Write the example data: get each dataset, copy the chosen files, compute edits and credit the authors."""

from __future__ import annotations

import posixpath
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.jobs.common.media.images import DecodeError, decode_reduced
from nextscale.jobs.curate.edit.operations.made import encode
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.sample_data.example_data import selection
from nextscale.jobs.sample_data.example_data.credits import (
    format_licence_name,
    require_own_credits,
    write_credits,
)
from nextscale.jobs.sample_data.example_data.datasets import PUBLISHED, Dataset
from nextscale.jobs.sample_data.example_data.destination import Destination, Receipt, lock_folder
from nextscale.jobs.sample_data.example_data.download import download_dataset
from nextscale.jobs.sample_data.example_data.edits import Photo, compute_edits

FAMILIES = {"photos": "t2i", "edits": "edit", "subjects": "subject", "videos": "video"}
"""The family that reads each subfolder of the example data."""

_MIN_SIDE, _MAX_SIDE = 64, 512
"""The limits on the sides of an edit's images, in pixels. Curation rejects smaller images by default."""


@dataclass
class ExampleData:
    """The outcome of writing the example data."""

    counts: dict[str, int] = field(default_factory=dict)
    """The number of images, edits or videos written to each subfolder, now or by an earlier call."""
    failures: dict[str, UserError] = field(default_factory=dict)
    """The error of each dataset that could not be written."""


def write_example_data(
    folder: Path,
    supplied: Mapping[str, Path] | None = None,
    datasets: Mapping[str, Dataset] = PUBLISHED,
    watch: Callable[[str], AbstractContextManager[Reporter]] = lambda _: nullcontext(SilentReporter()),
) -> ExampleData:
    """Write photos, edits, subjects, videos and their credits into a folder.

    A dataset that fails does not stop the others. Another call continues after a failure or a kill, and gives
    the same files as an uninterrupted call.

    Args:
        folder: the folder to write to. It may hold other files.
        supplied: the user's folders to use instead of downloads, keyed by `photos`, `subjects` or `videos`.
        datasets: the datasets to download, with the same keys.
        watch: a function that is given a dataset's key, and provides the reporter for its progress.

    Raises:
        UserError: a supplied folder does not exist, or nothing can be written to `folder`.
    """
    folder = folder.expanduser().resolve()
    own = {name: path.expanduser().resolve() for name, path in (supplied or {}).items()}
    for name, path in own.items():
        if not path.is_dir():
            raise UserError("no such folder", str(path), f"Correct --{name}")
    require_own_credits(folder)
    result, receipts = ExampleData(), dict[str, Receipt]()
    with lock_folder(folder):
        for name, dataset in datasets.items():
            destination = Destination(folder, name)
            try:
                if receipt := destination.recover():
                    receipts[name] = receipt
                    _require_same(folder, receipt, own.get(name), destination)
                else:
                    with watch(name) as report:
                        receipts[name] = _write(name, own.get(name, dataset), folder, destination, report)
                result.counts |= _count_records(receipts[name])
            except UserError as error:
                result.failures[name] = error
            if receipts:
                write_credits(folder, receipts)
    return result


def _require_same(folder: Path, receipt: Receipt, supplied: Path | None, destination: Destination) -> None:
    """Check that an earlier call's data is complete, and came from the supplied folder if there is one.

    Raises:
        UserError: the data would have to be replaced. The user may have changed it, so that is not done.
    """
    fix = f"To write it again, remove {', '.join(receipt.list_entries())}"
    if supplied and receipt.origin != [str(supplied)]:
        raise UserError(f"has data from {receipt.origin[0]} already", str(folder), fix)
    if not destination.is_complete(receipt):
        raise UserError("a part of the example data was removed", str(folder), fix)


def _write(
    name: str, origin: Path | Dataset, folder: Path, destination: Destination, report: Reporter
) -> Receipt:
    """Write the folders and the licence that come from one dataset, or from the user's folder."""
    licence = format_licence_name(name)
    destination.begin([name, licence, *(["edits"] if name == "photos" else [])])
    source = origin if isinstance(origin, Path) else download_dataset(origin, destination.work, report)
    names = selection.list_media(source, FileType.VIDEO if name == "videos" else FileType.IMAGE, folder)
    if name == "photos":
        chosen, others, count = selection.choose_photos(source, names)
        _write_edits(_decode_photos(source, others), count, destination.staged / "edits", report)
    else:
        chosen = selection.choose_subjects(source, names) if name == "subjects" else names[: selection.VIDEOS]
    _copy_with_captions(source, chosen, destination.staged / name, report)
    if text := selection.read_licences(source):
        (destination.staged / licence).write_bytes(text)
    if isinstance(origin, Path):
        return destination.publish([str(origin)], None)
    return destination.publish(origin.list_origins(), origin.credit)


def _copy_with_captions(source: Path, names: list[str], target: Path, report: Reporter) -> None:
    """Copy files from one folder to another, each with the `.txt` file of the same name if it has one."""
    for done, name in enumerate(names, 1):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        captions = (f"{posixpath.splitext(name)[0]}.txt", f"{name}.txt")
        for one in (name, *(caption for caption in captions if (source / caption).is_file())):
            with storage.open_input(str(source / one)) as original, (target / one).open("wb") as copy:
                shutil.copyfileobj(original, copy)
        report.progress(done, len(names), "files")


def _decode_photos(source: Path, names: Iterable[str]) -> Iterator[Photo]:
    """Decode photos and reduce them to the size of an edit, skipping damaged and tiny photos."""
    for name in names:
        with suppress(DecodeError):
            image, _, _ = decode_reduced(storage.read_bytes(str(source / name)), _MAX_SIDE)
            image.thumbnail((_MAX_SIDE, _MAX_SIDE), Image.Resampling.LANCZOS)
            if min(image.size) >= _MIN_SIDE:
                yield Photo(name, image)


def _write_edits(photos: Iterable[Photo], count: int, target: Path, report: Reporter) -> None:
    """Compute edits, and write them in the layout that a source of kind `pairs` reads by default."""
    for done, edit in enumerate(compute_edits(photos, count), 1):
        stem = posixpath.splitext(edit.before.name)[0]
        files = {
            f"control/{stem}.jpg": encode(edit.before.image, "jpg"),
            f"target/{stem}.jpg": encode(edit.after, "jpg"),
            f"target/{stem}.txt": f"{edit.instruction}\n".encode(),
        }
        for name, data in files.items():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (target / name).write_bytes(data)
        report.progress(done, count, "edits")


def _count_records(receipt: Receipt) -> dict[str, int]:
    """Count the images or videos in each subfolder that a receipt lists. An edit's two images count once."""
    media = [
        file for file in receipt.files if file_type(file) in MEDIA and not file.startswith("edits/control/")
    ]
    counts = Counter(file.partition("/")[0] for file in media)
    return {name: counts[name] for name in FAMILIES if counts[name]}
