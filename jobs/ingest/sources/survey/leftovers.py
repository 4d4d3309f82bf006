"""Warn about files that a source reads although another tool has left them."""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Sequence

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS, split
from nextscale.jobs.ingest.sources.survey.setting import Setting, flow_yaml

_REJECTED = re.compile(
    r"(?i)(filtered|rejected|discarded|removed)([-_ ](out|clips|images|videos|files))?"
    r"|duplicates|thumb(nail)?s|previews|wandb|(lightning|tensorboard)_logs|mlruns"
)
"""The pattern of the folders in which tools put what they have rejected, or their previews and logs."""
_GENERATED = re.compile(r"(?i)(samples?|outputs?|generated|validation|results?)([-_ ]images)?")
"""The pattern of the folders in which trainers put generated images. Only a model beside one makes it so."""
_WEIGHTS = ("safetensors", "ckpt", "pt", "pth")
_MEDIA = PICTURES | VIDEOS


def list_leftover_warnings(setting: Setting, files: Sequence[FileInfo], listing: Listing) -> Iterator[str]:
    """Yield a sentence for each folder of a source that probably is no training data."""
    if setting.kind != "folder":
        return
    start = len(setting.root.folder) + 1
    held = (file.uri[start:] for shard in listing for file in shard.files if split(file.uri)[1] in _MEDIA)
    counts = Counter(map(posixpath.dirname, held))
    models = {posixpath.dirname(file.uri[start:]) for file in files if split(file.uri)[1] in _WEIGHTS}
    found = Counter[tuple[str, str]]()
    for folder, count in counts.items():
        if leftover := _find_leftover(folder, models):
            found[leftover] += count
    # A user who has named such a folder alone means to read it.
    for (folder, what), count in found.most_common(3) if found.total() < counts.total() else ():
        yield (
            f"{count:,} of {counts.total():,} files are in {folder}/, which looks like {what}. To leave them "
            f"out, add `exclude: {flow_yaml([f'{folder}/**'])}` to {setting.key}"
        )


def _find_leftover(folder: str, models: set[str]) -> tuple[str, str] | None:
    """Return the outermost folder of a path that another tool has written, and a phrase for its content."""
    names = folder.split("/")
    for depth, name in enumerate(names):
        path, parent = "/".join(names[: depth + 1]), "/".join(names[:depth])
        if _REJECTED.fullmatch(name):
            return path, "the rejects or previews of another tool"
        if _GENERATED.fullmatch(name) and not models.isdisjoint((parent, path)):
            return path, "images that a model has generated"
    return None
