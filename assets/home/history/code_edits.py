"""This module notices that the code of a model or its loss was edited since a training began.

No fingerprint covers that code, because every upgrade would then repeat all trainings. Instead, the home's
`recipes/code/` has the hashes of each training's source files. Only a checkout warns: a wheel has no edits.
"""

from __future__ import annotations

import ast
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path

from pydantic import BaseModel, ValidationError

from nextscale import __version__
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.training.reporting.run_files import measurements

FORMAT = 1
ROOT = Path(__file__).resolve().parents[3]
"""The folder of the layers: a checkout, or the installed package."""

_TRANSFORMER = ("model/scales.py", *(f"model/transformer/{one}*.py" for one in ("", "network/", "sequence/")))
SOURCE_FILES = {
    "transformer": _TRANSFORMER,
    "grpo": (*_TRANSFORMER, "model/transformer/generation/*.py", "model/grpo.py"),
    "tokenizer": ("model/tokenizer/*.py", "jobs/tokenize/tokenizer/gradient.py"),
    "semantic": ("model/semantic.py",),
    "diffusion": ("model/diffusion/decoder.py", "model/diffusion/backbones.py"),
}
"""The patterns of the files that define each model and its loss, by the key in `code_revisions`."""

_MAX_NAMED = 3


class TrainedCode(BaseModel):
    """The source files that a training was made with."""

    format: int = FORMAT
    revision: str
    """The training's label from `code_revisions`, or "" for none."""
    files: dict[str, str]
    """The hash of each file's syntax tree, by the file's path."""


def record_and_check_code(project: Project, place: Place, *, has_just_trained: bool = False) -> str | None:
    """Return a warning if a training was begun with other code than a checkout has now, or else None.

    This also records the current code for a new training. After an upgrade, it records the new release's code
    for an existing training, so that the upgrade gives no warning but a later edit does.
    """
    if not (part := place.asset.code_part):
        return None
    now = TrainedCode(revision=place.asset.get_code_revision(project.recipe), files=_hash_files(ROOT, part))
    stored = _read(project.home, place.folder)
    then = stored if stored and storage.list_folders(place.folder) else now  # `clean` may have removed it.
    if has_just_trained and then == now:
        then = _find_inherited_code(project.home, place, now) or now
    if then != stored:
        storage.publish_bytes(_locate(project.home, place.folder), then.model_dump_json(indent=1).encode())
    edited = sorted({name for name, _ in then.files.items() ^ now.files.items()})
    if not edited or not (ROOT / "pyproject.toml").exists():
        return None
    more = f" and {len(edited) - _MAX_NAMED} more files" if len(edited) > _MAX_NAMED else ""
    what = f"{place.asset.key} was trained before the edit of {', '.join(edited[:_MAX_NAMED])}{more}"
    return f"{what}. To train with the edit: --set code_revisions.{part}=edit-{digest(now.files)[:6]}"


def _find_inherited_code(home: str, place: Place, now: TrainedCode) -> TrainedCode | None:
    """Return the other code of a training whose checkpoint this one went on from, as after more `steps`.

    A checkpoint carries the metrics so far, so the two trainings then have the same metrics for step 1.
    """
    area = place.folder.rpartition("/")[0]
    for other in (storage.join(area, name) for name in storage.list_folders(area)):
        then = _read(home, other)
        if then and then != now and then.revision == now.revision:
            own, its = measurements(place.folder), measurements(other)
            if own and its and own[:1].to_pylist() == its[:1].to_pylist():
                return then
    return None


@cache
def _hash_files(root: Path, part: str) -> dict[str, str]:
    """Hash the source files of a model. The result is cached, as a process keeps the code that it loaded."""
    found = {path for pattern in SOURCE_FILES[part] for path in root.glob(pattern)}
    paths = sorted(path for path in found if path.stem.isidentifier())  # Editors leave files like `.#a.py`.
    return {path.relative_to(root).as_posix(): _hash_syntax(path.read_bytes()) for path in paths}


def _hash_syntax(source: bytes) -> str:
    """Hash Python code without its formatting, comments and docstrings. Invalid code has the hash ""."""
    with suppress(SyntaxError, ValueError):
        tree = ast.parse(source)
        for node in ast.walk(tree):
            if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef):
                node.body = [line for line in node.body if not _is_docstring(line)]
        return digest(ast.dump(tree))[:16]
    return ""


def _is_docstring(line: ast.stmt) -> bool:
    return isinstance(line, ast.Expr) and isinstance(line.value, ast.Constant)


def _read(home: str, folder: str) -> TrainedCode | None:
    if data := storage.find_bytes(uri := _locate(home, folder)):
        with suppress(ValidationError):  # The record only serves a warning, so a damaged one is replaced.
            return TrainedCode.model_validate_json(require_json_format(data, FORMAT, "the record", uri))
    return None


def _locate(home: str, folder: str) -> str:
    # With another version of nextscale or Python, the hashes differ without any edit.
    name = f"{__version__}-python{sys.version_info.major}.{sys.version_info.minor}.json"
    return storage.join(home, "recipes/code", folder.removeprefix(f"{home}/"), name)
