"""Edits of a real photo, judged without a model: the kind of change must suit the task."""

from __future__ import annotations

import io
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from curate.edit.conftest import run_stages
from matplotlib.cbook import get_sample_data
from PIL import Image, ImageChops, ImageDraw, ImageEnhance, ImageFilter, ImageOps

from nextscale.assets.graph import job_assets
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.edit.match import decide
from nextscale.jobs.curate.edit.measured import MEASURED, measured_verdict
from nextscale.jobs.curate.edit.operations import whole
from nextscale.jobs.curate.edit.score import COMPARISON_FIELDS, score_row
from nextscale.jobs.curate.edit.settings import EditFilters, EditLimits
from nextscale.jobs.curate.edit.subsets import why_bad
from nextscale.jobs.curate.edit.tasks import task_by_words
from nextscale.jobs.ingest.sources import EditRecord
from nextscale.jobs.ingest.sources.settings import PairsSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.sample_data.scenes.edits import sample_edit
from nextscale.model.images.encoding import encode_image
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

Change = Callable[[Image.Image], Image.Image]

PHOTO = Image.open(get_sample_data("grace_hopper.jpg", asfileobj=False)).resize(
    (200, 200), box=(0, 0, 512, 512)
)
OTHER = Image.fromarray(np.random.default_rng(0).integers(0, 256, (14, 14, 3), np.uint8)).resize(PHOTO.size)


def find_fault(
    *images: Image.Image, instruction: str, max_changed: float = 0.9, is_old: bool = False
) -> str | None:
    """Take an edit through the decisions of all stages, and return why it is rejected, or None."""
    *inputs, output = (encode_image(one, "PNG", compress_level=0) for one in images)
    record = replace(EditRecord("a#0", tuple(inputs), output), instruction=instruction)
    row = score_row(record, Shard(name="0", files=(), records=1), EditLimits())
    table = pa.Table.from_pylist([row | {"sample_id": 1, "embedded_images": None}]).drop_columns(
        [one.name for one in COMPARISON_FIELDS if is_old]
    )
    (row,) = decide(table, EditFilters(min_side=1)).to_pylist()
    if row["reason"]:
        return str(row["reason"])
    task = task_by_words(instruction) or "other"
    verdict = measured_verdict(row, record, task)
    judged: dict[str, Any] = {"task": task, "judge": MEASURED, "verdict": verdict.reason}
    return why_bad(pa.Table.from_pylist([row | judged | verdict.model_dump()]), 7, max_changed)[0]


def warm(image: Image.Image, steps: tuple[int, int, int] = (18, 4, -18)) -> Image.Image:
    return Image.fromarray((np.asarray(image) + np.array(steps)).clip(0, 255).astype(np.uint8))


def compress(image: Image.Image, quality: int = 40) -> Image.Image:
    file = io.BytesIO()
    image.save(file, "JPEG", quality=quality)
    return Image.open(file)


def add_ball(image: Image.Image, left: int = 40, side: int = 40) -> Image.Image:
    result = image.copy()
    ImageDraw.Draw(result).ellipse((left, 120, left + side, 120 + side), "orange", "black")
    return result


def shift(image: Image.Image) -> Image.Image:
    return ImageChops.offset(image, 8, 0)


def crop(image: Image.Image, box: tuple[int, int, int, int] = (30, 20, 190, 180)) -> Image.Image:
    return image.resize(image.size, box=box)


@pytest.mark.parametrize(
    ("instruction", "change"),
    [
        ("Make the lighting warmer.", warm),
        ("Add a touch of warmth.", lambda image: compress(warm(image, (7, 0, -7)), 85)),
        ("Etwas heller, bitte.", lambda image: warm(image, (6, 6, 6))),
        ("Increase the contrast.", lambda image: ImageEnhance.Contrast(image).enhance(1.1)),
        ("Make the colours more vivid.", lambda image: ImageEnhance.Color(image).enhance(1.25)),
        ("Blur it slightly.", lambda image: image.filter(ImageFilter.GaussianBlur(0.6))),
        ("Invert the colours.", ImageOps.invert),
        ("Turn it into a pencil sketch.", whole.pencil),
        ("Turn it into pixel art.", whole.pixel_art),
        ("Posterize it.", lambda image: ImageOps.posterize(image, 1)),
        ("Make it black and white.", lambda image: whole.grayscale(shift(image))),
        ("Add a ball.", add_ball),
        ("Add a red dot.", lambda image: add_ball(image, side=5)),
        ("Add a ball.", lambda image: compress(shift(add_ball(image)))),
        ("Add a border.", lambda image: ImageOps.expand(image, 20, "white").resize(image.size)),
        ("Zoom in.", crop),
        ("Enlarge the middle.", crop),
        ("Hineinzoomen.", crop),
        ("Mirror it.", ImageOps.mirror),
        ("Shift the image to the right.", shift),
        ("Show her from behind.", lambda _: OTHER),
    ],
)
def test_a_change_that_suits_the_task_is_kept(instruction: str, change: Change) -> None:
    assert find_fault(PHOTO, change(PHOTO), instruction=instruction) is None


@pytest.mark.parametrize(
    ("instruction", "change", "fault"),
    [
        ("Make it warmer.", lambda image: image, "unchanged"),
        ("Make it warmer.", compress, "unchanged"),
        ("Add a ball.", lambda image: compress(image, 25), "unchanged"),
        ("Add a ball.", lambda image: image.resize((120, 120)).resize(image.size), "unchanged"),
        ("Add a ball.", shift, "only shifted"),
        ("Add a ball.", lambda image: compress(crop(image), 80), "only shifted"),
        ("Add a ball.", lambda image: crop(image, (12, 0, 200, 200)), "only shifted"),
        ("Add a ball.", ImageOps.mirror, "only shifted"),
        ("Make it warmer.", lambda image: image.rotate(4, Image.Resampling.BICUBIC), "only shifted"),
        ("Move the hat to the right.", crop, "only shifted"),
        ("Add a ball.", warm, "Only the tones"),
        ("Zoom in.", warm, "Only the tones"),
        ("Make it black and white.", lambda _: whole.grayscale(OTHER), "another image"),
        ("Make it brighter.", lambda _: OTHER, "another image"),
        ("Add a ball.", lambda _: OTHER, "is a local edit"),
        ("Write HELLO on it.", lambda _: OTHER, "another image"),
        ("Turn it into a cartoon.", lambda image: Image.new("RGB", image.size), "another image"),
        ("Make it warmer.", lambda image: warm(crop(image)), "has moved"),
    ],
)
def test_a_change_that_does_not_suit_the_task_is_rejected(
    instruction: str, change: Change, fault: str
) -> None:
    assert fault in str(find_fault(PHOTO, change(PHOTO), instruction=instruction))


def test_a_limit_of_one_allows_another_image() -> None:
    assert find_fault(PHOTO, OTHER, instruction="Turn it into a cartoon.", max_changed=1) is None


def test_the_result_may_follow_any_of_several_inputs() -> None:
    instruction = "Draw the second image in the style of the first."
    assert find_fault(OTHER, PHOTO, whole.pencil(PHOTO), instruction=instruction) is None
    assert find_fault(OTHER, OTHER, whole.pencil(PHOTO), instruction=instruction) is not None


def test_the_only_object_on_a_plain_background_may_move() -> None:
    before = ImageOps.expand(PHOTO.resize((110, 110)), 45, "white")
    after = ImageChops.offset(before, 30, 0)
    assert find_fault(before, after, instruction="Move the portrait to the right.") is None
    assert "only shifted" in str(find_fault(before, after, instruction="Add a ball."))


@pytest.mark.parametrize("size", [(200, 200), (2000, 3), (1, 1)])
def test_images_without_texture_are_judged_by_their_colour(size: tuple[int, int]) -> None:
    grey = Image.new("RGB", size, "grey")
    assert find_fault(grey, grey, instruction="Make it warmer.") == "unchanged"
    assert find_fault(grey, warm(grey), instruction="Make it warmer.") is None
    assert find_fault(grey, PHOTO.resize(size), instruction="Turn it into a painting.") is None


def test_edits_of_scenes_are_kept_without_their_ground_truth() -> None:
    for edit in (sample_edit(3, index) for index in range(24)):
        assert (
            find_fault(edit.picture_before(64), edit.picture_after(64), instruction=edit.instruction) is None
        )


def test_a_catalogue_without_the_comparison_is_decided_as_before() -> None:
    assert find_fault(PHOTO, warm(PHOTO), instruction="Make it warmer.", is_old=True) == "unchanged"
    assert find_fault(PHOTO, shift(PHOTO), instruction="Add a ball.", is_old=True) is None
    assert "local edit" in str(
        find_fault(PHOTO, ImageOps.invert(PHOTO), instruction="Add a ball.", is_old=True)
    )


def test_only_edits_from_files_become_outdated() -> None:
    def read_corrections(source: str) -> str:
        recipe = read_recipe(str(SHIPPED / "folder.yaml"), [f"sources.edit={source}"])
        (scored,) = (asset for asset in job_assets(recipe) if asset.key == "edit/scored")
        return " ".join(text for version, text in scored.corrections.items() if int(version) >= 6)

    assert "aligned" in read_corrections("{kind: pairs, uri: /edits}")
    assert not read_corrections("{kind: scene_edits, count: 9}")


def test_gentle_edits_do_not_sink_their_subset_but_wrong_targets_do(
    ray_session: None, tmp_path: Path
) -> None:
    def curate(name: str, instruction: str, change: Change) -> list[str | None]:
        for side in ("control", "target"):
            (tmp_path / name / side).mkdir(parents=True)
        for number in range(20):
            before = crop(PHOTO, (number, 0, 200, 200))
            before.save(tmp_path / name / f"control/{number:02d}.png")
            (change if number < 2 else add_ball)(before).save(tmp_path / name / f"target/{number:02d}.png")
            text = instruction if number < 2 else "Add a ball."
            (tmp_path / name / f"target/{number:02d}.txt").write_text(text)
        folders = run_stages(
            PairsSource(uri=str(tmp_path / name)), tmp_path / f"{name}-home", until="audited"
        )
        return list(read_catalogue(folders["audited"])["reason"].to_pylist())

    assert curate("warm", "Make the lighting warmer.", warm) == [None] * 20
    assert curate("shifted", "Add a ball.", shift) == ["bad_edit"] * 2 + ["bad_subset"] * 18


def test_an_instruction_is_stored_as_written_and_judged_without_its_spacing():
    before, after = (encode_image(Image.new("RGB", (64, 64), one), "PNG") for one in ("red", "blue"))
    texts = (" Remove  the\ncafe\u0301 ", "Remove the caf\u00e9", " \n\t ")
    records = (EditRecord("a#0", (before,), after, text) for text in texts)
    rows = [score_row(one, Shard("0", ()), EditLimits()) | {"embedded_images": None} for one in records]
    assert tuple(row["instruction"] for row in rows) == texts
    assert rows[0]["sample_id"] == rows[1]["sample_id"]
    assert task_by_words(texts[0]) == "remove"
    blank = decide(pa.Table.from_pylist([rows[2] | {"sample_id": 1}]), EditFilters())
    assert blank["reason"].to_pylist() == ["no_instruction"]
