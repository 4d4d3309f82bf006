"""The prompts that reinforcement learns from: of the embedded world, of the recipe, or of a file."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from PIL import Image
from pydantic import BaseModel, Field, ValidationError

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.captions import normalise
from nextscale.jobs.generation.prompt_files import read_prompt_file
from nextscale.jobs.media.images import DecodeError, decode
from nextscale.jobs.reinforce.settings import OwnPrompts, ReinforceSettings, SceneEdits
from nextscale.jobs.scenes.draw import png_bytes
from nextscale.jobs.scenes.edits import sample_edit
from nextscale.jobs.scenes.find import SIDE, Found
from nextscale.jobs.scenes.prompts import HELD_OUT, TAGS, evaluated_prompts, random_prompts
from nextscale.jobs.scenes.truth import Clause, Truth
from nextscale.jobs.scenes.verify import judge
from nextscale.jobs.sources.text_files.delimited import is_table
from nextscale.jobs.sources.text_files.json_lines import is_json

MAX_IMAGE_BYTES = 50_000_000

_EDITS_SEED = 3_000_000
"""Far from the seeds of sources, so that these edits are new to a model."""


@dataclass(frozen=True)
class Prompt:
    """What a group of pictures is drawn from, and what judges know about it."""

    text: str
    truth: Truth | None = None
    images: tuple[Path | bytes, ...] = ()
    """Conditions, such as the picture to edit."""
    example: Path | bytes | None = None
    """A picture that is right, to try judges on."""
    metadata: dict[str, Any] = field(default_factory=dict)
    """Its row in a file, for reward servers."""


def read_prompts(settings: ReinforceSettings, seed: int) -> list[Prompt]:
    """The prompts to learn from; random ones are none of the evaluation's.

    Raises:
        UserError: their file cannot be read; names the line.
    """
    prompts, evaluated = settings.reinforcement.prompts, settings.evaluated
    if isinstance(prompts, list):
        return [Prompt(normalise(text)) for text in prompts]
    if isinstance(prompts, OwnPrompts):
        return _read_file(Path(prompts.path).expanduser().resolve())
    if isinstance(prompts, SceneEdits):
        return [_edit(seed, number) for number in range(prompts.edits)]
    known = (
        evaluated if isinstance(evaluated, list) else [one.text for one in evaluated_prompts(seed, evaluated)]
    )
    tags = [tag for tag in TAGS if tag != HELD_OUT]
    return [Prompt(one.text, one.truth) for one in random_prompts(seed + 1, prompts, tags, set(known))]


def open_picture(picture: Path | bytes) -> Image.Image:
    """Decode a prompt's picture.

    Raises:
        UserError: its file is missing, too large or damaged.
    """
    if isinstance(picture, bytes):
        return decode(picture)
    fix = "Replace it, or remove its prompt"
    try:
        if picture.stat().st_size > MAX_IMAGE_BYTES:
            raise UserError(f"over {MAX_IMAGE_BYTES:,} bytes", str(picture), fix)
        return decode(picture.read_bytes())
    except (OSError, DecodeError) as error:
        why = error.strerror if isinstance(error, OSError) else error.detail
        raise UserError(f"not a usable image: {why}", str(picture), fix) from error


def _edit(seed: int, number: int) -> Prompt:
    edit = sample_edit(_EDITS_SEED + seed, number, {"add": 1, "remove": 1, "recolour": 1, "move": 1})
    return Prompt(edit.instruction, edit.truth, (png_bytes(edit.picture_before(SIDE)),))


class _Row(BaseModel):
    """A line of JSONL: GenEval's keys, and pictures. Other keys are only passed on to reward servers."""

    prompt: str = Field(min_length=1)
    tag: str = ""
    include: tuple[Clause, ...] = ()
    exclude: tuple[Clause, ...] = ()
    background: str | None = None
    images: tuple[str, ...] = ()
    image: str | None = None
    """As flow_grpo names a single one."""
    example: str | None = None


def _read_file(path: Path) -> list[Prompt]:
    file = path / "prompts.jsonl" if path.is_dir() else path
    fix = "Set reinforcement.prompts.path to a .txt, .jsonl or .csv file with one prompt per line"
    if not (".txt" in file.name.lower() or is_json(file.name) or is_table(file.name)):
        raise UserError("not a file of prompts", str(file), fix)
    prompts = []
    for place, entry in read_prompt_file(file):
        try:
            prompts.append(Prompt(normalise(entry)) if isinstance(entry, str) else _parse(entry, path))
        except ValueError as error:
            first = error.errors()[0] if isinstance(error, ValidationError) else None
            what = ": ".join([*map(str, first["loc"]), first["msg"]]) if first else str(error)
            raise UserError(what, place, "Correct or remove this line") from error
    if not prompts:
        raise UserError("there are no prompts", str(file), fix)
    return prompts


def _parse(values: dict[str, Any], folder: Path) -> Prompt:
    """The prompt in a record. Its pictures must be in the folder, whose content names the training."""

    def inside(name: str) -> Path:
        if not folder.is_dir():
            raise ValueError("prompts with images need the path of a folder, with prompts.jsonl in it")
        if not (folder / name).resolve().is_relative_to(folder):
            raise ValueError(f"{name!r} is outside the folder")
        return folder / name

    row = _Row.model_validate({key: value for key, value in values.items() if value is not None})
    names = (row.image, *row.images) if row.image else row.images
    truth = Truth(tag=row.tag, include=row.include, exclude=row.exclude, background=row.background)
    claims = judge(Found("", ()), truth)  # refuses a position relative to no clause
    images, example = tuple(map(inside, names)), inside(row.example) if row.example else None
    return Prompt(normalise(row.prompt), truth if claims else None, images, example, values)
