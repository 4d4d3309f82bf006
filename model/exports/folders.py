"""Open and identify the folder of a network's weights, given its name."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from nextscale.infra.digests import digest
from nextscale.infra.files.checksums import checksum
from nextscale.infra.outputs.formats import require_json_format
from nextscale.model.exports.shipped_models import find_shipped, ignore_card_edits, is_shipped_model
from nextscale.model.folder_format import FORMAT


def find_weights(name: str) -> Path:
    """Convert a model name from a recipe to a local path. The path may not exist.

    A name such as `builtin/joint` resolves to a part of a model that comes with this package.
    """
    return (find_shipped(name) if "/" in name else None) or Path(name).expanduser()


def content_of(name: str) -> str:
    """Return a checksum of the files at a local path, or the name itself for a hub or shipped model."""
    place = find_weights(name)
    if is_shipped_model(name) or not place.exists():
        # The pinned commit that jobs receive after the name is removed: see `hub.PIN`.
        return name.partition("@@")[0]
    below = sorted(file.relative_to(place) for file in place.rglob("*")) if place.is_dir() else [Path()]
    # Tools that download weights keep timestamps and locks in hidden folders next to them.
    shown = [path for path in below if not any(part.startswith(".") for part in path.parts)]
    files = [path for path in shown if (place / path).is_file()]
    return digest([(path.as_posix(), ignore_card_edits(checksum(place / path))) for path in files])[:16]


def require_model_format(folder: Path, name: str) -> None:
    """Reject a model saved by a newer release, which a loader would otherwise report as damaged.

    `name` identifies the model in the error message.

    Raises:
        UserError: the model's format is too new. The message says to upgrade.
    """
    for path in (folder / "config.json", folder / "text.json"):
        if path.is_file():
            require_json_format(path.read_bytes(), FORMAT, "the model", name)


@dataclass(frozen=True)
class ModelFolders:
    """The way from a network's name to its files. A subclass can add other places in which weights lie."""

    @contextmanager
    def open(self, name: str) -> Iterator[str]:
        """Yield the folder of a shipped model's part, or else the unchanged path or Hugging Face name."""
        if not (shipped := find_shipped(name)):
            require_model_format(Path(name), name)
        yield str(shipped or name)

    def hash(self, name: str) -> str:
        """Return a hash that identifies the contents of a network."""
        return content_of(name)

    def advise_repair(self, _name: str, /) -> str:
        """Return what to do about a network whose files are damaged."""
        return "Export or download the model again"


FOLDERS = ModelFolders()
