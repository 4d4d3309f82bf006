"""Load the training prompts for reinforcement learning, from captions, scenes, the recipe or a file."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from PIL import Image
from pydantic import BaseModel, Field, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.words import normalise
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.curate.corrections.settings import captioned_folders
from nextscale.jobs.evaluate.real_images import RealImage
from nextscale.jobs.generate.prompt_files import read_prompt_file
from nextscale.jobs.ingest.sources.mapped.cells import parse_nested
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.ingest.sources.tabular.columnar import is_columnar
from nextscale.jobs.ingest.sources.text_files.delimited import is_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json
from nextscale.jobs.reinforce.captions import choose_captions, choose_classes
from nextscale.jobs.reinforce.settings import (
    CuratedCaptions,
    LikenessReward,
    OwnPrompts,
    RealImagesReward,
    ReinforceSettings,
    SceneEdits,
    SceneReward,
)
from nextscale.jobs.sample_data.scenes.claims import parse_claims
from nextscale.jobs.sample_data.scenes.draw import png_bytes
from nextscale.jobs.sample_data.scenes.edits import sample_edit
from nextscale.jobs.sample_data.scenes.find import SIDE, Found
from nextscale.jobs.sample_data.scenes.prompts import HELD_OUT, TAGS, evaluated_prompts, random_prompts
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth
from nextscale.jobs.sample_data.scenes.verify import judge
from nextscale.model.inference import outputs
from nextscale.model.scales import ScaleSchedule, nearest

MAX_IMAGE_BYTES = 50_000_000

_CAPTION_EXAMPLES = 4
"""The number of curated captions that get a real image as their example, for testing the reward models."""

_OTHER_CLASSES = 4
"""The maximum number of classes with which `likeness` contrasts a prompt's own class."""

_EDITS_SEED = 3_000_000
"""The seed offset for random edits. It is far from the sources' seeds, so the model has not seen them."""


@dataclass(frozen=True)
class Reference:
    """A curated real image with which rewards compare generated images."""

    real: RealImage
    schedule: ScaleSchedule

    def load(self) -> Image.Image:
        """Decode the image at the size of the generated images, so that it is no sharper than they are."""
        return self.real.load(self.schedule)


@dataclass(frozen=True)
class Prompt:
    """A training prompt, with its input images and the information that reward models need to score it."""

    text: str
    truth: Truth | None = None
    images: tuple[Path | bytes, ...] = ()
    """The input images that condition the generation, such as the image to edit."""
    example: Path | bytes | None = None
    """An image that matches the prompt, for testing the reward models before training."""
    metadata: dict[str, Any] = field(default_factory=dict)
    """The prompt's full record from its file, which is passed to reward servers and plug-ins."""
    references: tuple[Reference, ...] = ()
    """Some curated images whose caption is this prompt, in random order."""
    classes: tuple[tuple[Reference, ...], ...] = ()
    """Some curated images of the prompt's class, and then of a few other classes, if a reward needs them."""


def read_prompts(
    settings: ReinforceSettings,
    seed: int,
    inputs: Mapping[str, Sequence[str]] = {},
    packs: Sequence[str] = (),
) -> list[Prompt]:
    """Return the training prompts that the settings select. Random prompts exclude the evaluation's.

    `inputs` are the job's input folders. `prompts: {captions: N}` reads `t2i/captioned`, without the images
    that the model's `packs` hold out.

    Raises:
        UserError: the prompt file cannot be read, or there is no curated caption.
    """
    prompts, evaluated = settings.reinforcement.prompts, settings.evaluated
    if isinstance(prompts, list):
        return [Prompt(normalise(text)) for text in prompts]
    if isinstance(prompts, OwnPrompts):
        return _read_file(Path(prompts.path).expanduser().resolve())
    if isinstance(prompts, SceneEdits):
        return [_edit(seed, number, prompts.tasks) for number in range(prompts.edits)]
    if isinstance(prompts, CuratedCaptions):
        return _read_captions(settings, prompts.captions, inputs, packs)
    known = (
        evaluated if isinstance(evaluated, list) else [one.text for one in evaluated_prompts(seed, evaluated)]
    )
    tags = [tag for tag in TAGS if tag != HELD_OUT]
    return [Prompt(one.text, one.truth) for one in random_prompts(seed + 1, prompts, tags, set(known))]


def open_picture(picture: Path | bytes) -> Image.Image:
    """Decode an input or example image of a prompt, from a path or from bytes.

    Raises:
        UserError: the file is missing, too large or damaged.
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


def _read_captions(
    settings: ReinforceSettings, count: int, inputs: Mapping[str, Sequence[str]], packs: Sequence[str]
) -> list[Prompt]:
    """Return up to `count` curated captions as prompts, with as many real images as the rewards need."""
    assert settings.captions is not None
    rewards = settings.reinforcement.rewards.values()
    most = max((one.references for one in rewards if isinstance(one, RealImagesReward)), default=1)
    are_scenes = any(isinstance(one, SceneReward) for one in rewards)
    schedule, prompts = nearest(settings.level.schedules(), 1, 1), list[Prompt]()
    # The example is one more image, if the caption has one, because a reference would match itself perfectly.
    for caption, reals in choose_captions(
        captioned_folders(inputs), settings.captions, count, most + 1, packs
    ).items():
        has_example = len(prompts) < _CAPTION_EXAMPLES
        example = outputs.png_bytes(reals[-1].load(schedule), {}) if has_example else None
        references = tuple(Reference(real, schedule) for real in reals[:most])
        truth = parse_claims(caption) if are_scenes else None
        prompts.append(Prompt(caption, truth, example=example, references=references))
    if not any(isinstance(one, LikenessReward) and one.by == "class" for one in rewards):
        return prompts
    captions = [prompt.text for prompt in prompts]
    class_of, images = choose_classes(captioned_folders(inputs), settings.captions, captions, most, packs)
    classes = [tuple(Reference(real, schedule) for real in reals) for reals in images.values()]
    # The classes are in random order, and each is contrasted with the next ones.
    compared = {
        name: tuple((classes[n:] + classes[:n])[: 1 + _OTHER_CLASSES]) for n, name in enumerate(images)
    }
    return [
        replace(one, classes=compared[class_of[one.text]]) if one.text in class_of else one for one in prompts
    ]


def _edit(seed: int, number: int, tasks: Sequence[EditTask]) -> Prompt:
    edit = sample_edit(_EDITS_SEED + seed, number, dict.fromkeys(tasks, 1))
    return Prompt(edit.instruction, edit.truth, (png_bytes(edit.picture_before(SIDE)),))


class _Row(BaseModel):
    """One record of a prompt file, with GenEval's keys and the paths of images.

    Other keys are only passed on to reward servers and plug-ins.
    """

    prompt: str = Field(min_length=1)
    tag: str = ""
    include: tuple[Clause, ...] = ()
    exclude: tuple[Clause, ...] = ()
    background: str | None = None
    images: tuple[str, ...] = ()
    image: str | None = None
    """The path of a single input image, under the key that flow_grpo uses."""
    example: str | None = None


_LIST_KEYS = ("include", "exclude", "images")
"""The keys of `_Row` whose values are lists, which a table can hold only as text."""


def _read_file(path: Path) -> list[Prompt]:
    file = path / "prompts.jsonl" if path.is_dir() else path
    fix = "Set reinforcement.prompts.path to a .txt, .jsonl or .csv file with one prompt per line"
    if not (
        ".txt" in file.name.lower() or is_json(file.name) or is_table(file.name) or is_columnar(file.name)
    ):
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
    """Convert a record of a prompt file to a `Prompt`.

    Its images must be inside `folder`, because the folder's content is part of the training's fingerprint.
    """

    def inside(name: str) -> Path:
        if not folder.is_dir():
            raise ValueError("prompts with images need the path of a folder, with prompts.jsonl in it")
        if not (folder / name).resolve().is_relative_to(folder):
            raise ValueError(f"{name!r} is outside the folder")
        return folder / name

    values = values | {
        key: _parse_list(key, values[key]) for key in _LIST_KEYS if isinstance(values.get(key), str)
    }
    row = _Row.model_validate({key: value for key, value in values.items() if value is not None})
    names = (row.image, *row.images) if row.image else row.images
    truth = Truth(tag=row.tag, include=row.include, exclude=row.exclude, background=row.background)
    # This also raises if a position refers to a clause that does not exist.
    claims = judge(Found("", ()), truth)
    images, example = tuple(map(inside, names)), inside(row.example) if row.example else None
    return Prompt(normalise(row.prompt), truth if claims else None, images, example, values)


def _parse_list(key: str, text: str) -> list[Any]:
    """Parse the list in a table's cell, which is JSON or, as pandas writes it, in Python's syntax.

    Raises:
        ValueError: the text is neither a list nor a single clause.
    """
    if text.strip() in ("", "null"):
        return []
    if not isinstance(value := parse_nested(text), list | dict):
        raise ValueError(f"{key}: the text {text[:60]!a} is not a list in JSON")
    try:
        # Reward servers get this value as JSON, but Python's syntax also has sets and bytes.
        json.dumps(value)
    except (TypeError, RecursionError) as error:
        raise ValueError(f"{key}: the text has a value that JSON cannot hold") from error
    return value if isinstance(value, list) else [value]
