"""Store the names, notes and pins that users give to a home's trainings.

The labels are kept outside the trainings' output folders, so that they change no fingerprint or checksum.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from pydantic import BaseModel, ValidationError

from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.model.exports.shipped_models import shipped_models

FILE = "recipes/labels.json"

MAX_NAME, MAX_NOTE = 80, 2000
"""The maximum number of characters in a name and in a note."""

_FORMAT = 1
_RUN = re.compile(r"[^/.][^/]*/[0-9a-f]{16}")
_PATH_OR_FLAG = re.compile(r"[-.~].*|[\w.:+ -]*/.*")


class Label(BaseModel, frozen=True, extra="forbid"):
    """The name, note and pin of one training."""

    name: str = ""
    note: str = ""
    pinned: bool = False
    """Whether `nextscale clean` must keep the model and its checkpoints."""


class _Labels(BaseModel, extra="forbid"):
    format: int = _FORMAT
    trainings: dict[str, Label]


def run_of(folder: str) -> str:
    """Return the key of a training's label: its output folder, relative to the home's `checkpoints/`."""
    return folder.rpartition("/checkpoints/")[2]


def get_title(folder: str, labels: Mapping[str, Label]) -> str:
    """Return the name that a user gave to the training in a folder, or else `<stage>/<fingerprint>`."""
    return labels.get(run_of(folder), Label()).name or name_of(folder)


def read_labels(home: str) -> dict[str, Label]:
    """Return the labels of a home's trainings, by the keys that `run_of` returns.

    Raises:
        UserError: the file is damaged. Treating it as empty would let `clean` remove pinned models.
    """
    if (data := storage.find_bytes(uri := storage.join(home, FILE))) is None:
        return {}
    try:
        stored = _Labels.model_validate_json(require_json_format(data, _FORMAT, "the list of names", uri))
    except ValidationError as error:
        what = f"not a list of model names ({error.errors()[0]['msg']})"
        raise UserError(what, uri, "Restore the file, or remove it to drop all names and pins") from error
    return {run: label for run, label in stored.trainings.items() if _RUN.fullmatch(run)}


def find_named_run(home: str, name: str) -> str | None:
    """Return `<stage>/<fingerprint>` of the training that a user has given this name, or None."""
    if _find_name_problem(name):  # Paths and shipped models must work without access to a home.
        return None
    return next((run for run, label in read_labels(home).items() if label.name == name), None)


def check_label(home: str, name: str, note: str, stages: Collection[str], folder: str | None = None) -> None:
    """Check that a training can get a name and a note. Both may be empty.

    Args:
        stages: the names of the recipe's training stages, which `--model STAGE@STEP` refers to.
        folder: the training's output folder, if it is known. The training may have this name already.

    Raises:
        UserError: the note is too long, or the name is not valid or belongs to another training.
    """
    if len(note) > MAX_NOTE:
        raise UserError(f"has {len(note):,} characters", "note", f"Use at most {MAX_NOTE:,}")
    if not name:
        return
    is_stage = name in stages or name in storage.list_folders(storage.join(home, "checkpoints"))
    if problem := _find_name_problem(name) or ("is the name of a training stage" if is_stage else None):
        raise UserError(f"{name[:MAX_NAME]!r} {problem}", "name", "Choose another name")
    owner = find_named_run(home, name)
    if owner and owner != run_of(folder or "") and _has_model(storage.join(home, "checkpoints", owner)):
        fix = f"Choose another name, or rename that model: nextscale label {shlex.quote(name)} --name NEW"
        raise UserError(f"{name!r} is already the name of {owner[:-8]}", "name", fix)


def change_label(
    home: str,
    folder: str,
    stages: Collection[str],
    name: str | None = None,
    note: str | None = None,
    pinned: bool | None = None,
) -> Label:
    """Change the label of the training in an output folder, and return the new label.

    None leaves a field unchanged, and an empty string clears it. The errors are those of `check_label`.
    """
    name, note = name and name.strip(), note and note.replace("\r\n", "\n").strip()
    given = {"name": name, "note": note, "pinned": pinned}
    with _edit_labels(home) as labels:
        check_label(home, name or "", note or "", stages, folder)
        if owner := find_named_run(home, name or ""):  # A failed training may have left its name behind.
            labels[owner] = labels[owner].model_copy(update={"name": ""})
        changes = {field: value for field, value in given.items() if value is not None}
        label = labels[run_of(folder)] = labels.get(run_of(folder), Label()).model_copy(update=changes)
    return label


def remove_labels(home: str, folders: Collection[str]) -> None:
    """Remove the labels of the trainings in the given output folders, if they have any."""
    if runs := read_labels(home).keys() & set(map(run_of, folders)):
        with _edit_labels(home) as labels:
            labels |= dict.fromkeys(runs, Label())


@contextmanager
def _edit_labels(home: str) -> Iterator[dict[str, Label]]:
    """Yield a home's labels, and store them after the block. Other writers on this machine wait meanwhile."""
    with in_turn(Path(dagster_home(home), "labelling")):
        labels = read_labels(home)
        yield labels
        stored = _Labels(trainings={run: one for run, one in sorted(labels.items()) if one != Label()})
        storage.publish_bytes(storage.join(home, FILE), stored.model_dump_json(indent=1).encode())


def _find_name_problem(name: str) -> str | None:
    """Return the reason why a text cannot be a model's name in any home, or None if it can."""
    if not 0 < len(name) <= MAX_NAME or not name.isprintable():
        return f"is not a line of 1 to {MAX_NAME} printable characters"
    if "@" in name or "," in name:
        return "has an @ or a comma, which select checkpoints and separate models"
    if _PATH_OR_FLAG.fullmatch(name):
        return "could be mistaken for a path or a flag"
    return "is the name of a shipped model" if name in shipped_models() else None


def _has_model(folder: str) -> bool:
    """Return whether the training in a folder is running, has finished, or has written a checkpoint."""
    from nextscale.jobs.common.training.reporting.progress import read_standing

    if storage.exists(storage.join(folder, MANIFEST)):
        return True
    standing = read_standing(folder)
    return standing is not None and (standing.running or standing.step > 0)
