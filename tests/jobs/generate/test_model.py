"""`nextscale.Model` with the weights of `builtin`: what it generates, and the folders that it writes."""

import json
from itertools import count
from pathlib import Path

import numpy as np
import pytest
from PIL import Image, ImageDraw

import nextscale
from nextscale import UserError
from nextscale.infra.files import storage
from nextscale.infra.notices import Notice
from nextscale.infra.system.alive import show_life
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.sample_data.scenes.world import Scene, Shape
from nextscale.model.inference.generator import Ask, sample_seeds
from nextscale.model.inference.outputs import images
from nextscale.pipelines.cli.generate import generate as command

CIRCLE = Shape("circle", "red", "medium", 0.25, 0.5, 0.34)
SQUARE = Shape("square", "green", "medium", 0.75, 0.5, 0.34)
PAIR = draw(Scene((CIRCLE, SQUARE), "white"), 64)
WIDE = draw(Scene((CIRCLE, SQUARE), "white"), 128).crop((0, 32, 128, 96))
RIGHT = Image.new("1", PAIR.size)
ImageDraw.Draw(RIGHT).rectangle((32, 16, 63, 47), 1)
PROMPTS = ["a red circle", "a blue star", "a red circle"]
QUICK = {"level": "small", "n": 2}


@pytest.fixture(scope="module")
def model():
    return nextscale.load("builtin")


def pixels(found):
    return [image.tobytes() for image in found]


def showing(found, *looks):
    """How many images show exactly these shapes."""
    clauses = tuple(Clause(color=color, kind=kind) for color, kind in map(str.split, looks))
    truth = Truth(tag="test", include=clauses, exclude=(Clause(count=len(looks) + 1),))
    return sum(verify(image, truth).passed for image in found)


@pytest.mark.integration
def test_it_generates_and_edits_the_pixels_of_the_generator_that_releases_had(model):
    sampling, level = model.trained.sampling, model.trained.levels[model.trained.level]
    old = load_generator("builtin/transformer", "builtin/decoder", level, "builtin")
    wanted = old.sample("a red circle", sample_seeds(3, "a red circle", 1), sampling)
    assert pixels(model.generate("a  red circle ", seed=3)) == pixels(wanted)
    large = PAIR.resize((150, 150))
    (edited,) = old.write(Ask("Make it blue.", (large,)), sample_seeds(0, "Make it blue.", 1), sampling)
    assert pixels(model.edit(large, "Make it blue.")) == pixels(images(edited))


def test_a_repeated_prompt_gets_new_samples(model):
    assert len(set(pixels(model.generate(["a star"] * 2, level="small")))) == 2


def test_many_samples_come_in_several_batches(model, monkeypatch):
    monkeypatch.setattr("nextscale.model.inference.model._BATCH", 2)
    told = []
    found = model.generate("a star", n=3, level="small", progress=lambda *at: told.append(at))
    assert len(set(pixels(found))) == 3
    assert told[-1] == (12, 12, "scales")


@pytest.mark.integration
def test_a_negative_prompt_leads_away_from_what_it_names(model):
    def red(**options):
        found = model.generate("a circle on a white background", n=4, guidance=3, **options)
        return showing(found, "red circle")

    assert red() > 0
    assert red(negative_prompt="a red circle") == 0


@pytest.mark.integration
def test_an_edit_and_a_description_see_the_whole_frame(model):
    (edited,) = model.edit(WIDE, "Change the background to black.")
    assert edited.size == (64, 32)
    (red, green, _), (less_red, more_green, _) = edited.getpixel((16, 16)), edited.getpixel((48, 16))
    assert red > 150 > green
    assert more_green > 100 > less_red
    assert {"red", "green"} <= set(model.describe(WIDE).split())


@pytest.mark.integration
@pytest.mark.parametrize("prompt", ["a blue star", "a red circle left of a blue star"])
def test_inpainting_draws_what_is_asked_on_the_image_s_background(model, prompt):
    found = model.edit(PAIR, prompt, mask=RIGHT, n=4)
    assert showing(found, "red circle", "blue star") >= 3
    assert showing(found, "red circle", "green square") == 0
    assert all(min(image.getpixel((33, 17))) > 225 for image in found)


@pytest.mark.parametrize("kind", ["instruction", "image", "region"])
def test_pixels_outside_a_mask_stay_exactly_with_their_alpha(model, kind):
    before = np.random.default_rng(0).integers(0, 256, (45, 101, 4), np.uint8)
    mask = np.zeros(before.shape[:2], bool)
    mask[:20, 75:] = True
    options = {"mask": Image.fromarray(mask), "prompt_kind": kind, "level": "small"}
    (after,) = map(np.asarray, model.edit(Image.fromarray(before), "a star", **options))
    assert np.array_equal((after != before).any(axis=2), mask)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda m: m.generate("a", guidence=2), "guidence: no such option. Did you mean 'guidance'"),
        (lambda m: m.generate("a", n=0), "n: cannot be 0"),
        (lambda m: m.generate("a", top_p=2), "top_p: cannot be 2"),
        (lambda m: m.generate("a", guidance=float("nan")), "guidance: cannot be nan"),
        (lambda m: m.generate("a", level="huge"), "level: no level 'huge'. Levels: small, demo"),
        (lambda m: m.generate("a", negative_prompt="a", guidance=1), "has no effect without guidance"),
        (lambda m: m.generate(None), "prompt: expected text, got NoneType"),
        (lambda m: m.edit(7, "a"), "image: expected an image, got int"),
        (lambda m: m.edit([], "a"), "image: no image given"),
        (lambda m: m.edit("missing.png", "a"), "missing.png: cannot read the image"),
        (lambda m: m.edit(PAIR, "a", mask=RIGHT, aspect="2:1"), "aspect: with a mask"),
        (lambda m: m.edit(PAIR, "a", prompt_kind="region"), "prompt_kind: applies only with a mask"),
        (lambda m: m.write("a", mask=RIGHT), "mask: there is no image to apply it to"),
        (lambda m: m.describe(PAIR, top_k=1), "top_k: applies only to images"),
        (lambda m: nextscale.load("builtin", device="abacus"), "device: 'abacus' cannot be used"),
    ],
)
def test_what_cannot_be_done_says_why(model, call, message):
    with pytest.raises(UserError, match=message):
        call(model)


def test_unknown_words_are_a_warning_at_the_caller_s_line(model):
    with pytest.warns(Notice, match="not trained on 'dragon'") as caught:
        model.generate("a dragon", level="small")
    assert caught[0].filename == __file__


def files(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.fixture(scope="module")
def whole(model, tmp_path_factory):
    """The files of a folder that was written in one go."""
    folder = tmp_path_factory.mktemp("whole")
    model.generate_to_folder(PROMPTS, folder, **QUICK)
    return files(folder)


@pytest.fixture
def folder(whole, tmp_path):
    for name, content in whole.items():
        (tmp_path / name).write_bytes(content)
    return tmp_path


def test_a_folder_lists_the_images_that_generate_returns(model, folder):
    rows = [json.loads(line) for line in (folder / "metadata.jsonl").read_text().splitlines()]
    assert rows[-1] == {"file_name": "000002-01.png", "prompt": "a red circle", "seed": 0, "sample": 3}
    stored = [Image.open(folder / row["file_name"]) for row in rows]
    assert pixels(stored) == pixels(model.generate(PROMPTS, **QUICK))


@pytest.mark.parametrize("written", [0, 1, 4])
def test_an_interrupted_folder_is_continued(model, whole, tmp_path, monkeypatch, written):
    calls, publish = count(), storage.publish_bytes

    def interrupted(uri, data):
        if next(calls) == written:
            Path(uri).with_name(f"{storage.TEMPORARY_PREFIX}0").write_bytes(data[:9])
            raise KeyboardInterrupt
        publish(uri, data)

    monkeypatch.setattr(storage, "publish_bytes", interrupted)
    with pytest.raises(KeyboardInterrupt):
        model.generate_to_folder(PROMPTS, tmp_path, **QUICK)
    model.generate_to_folder(PROMPTS, tmp_path, **QUICK)
    assert files(tmp_path) == whole


@pytest.mark.parametrize("lost", [1, 30, 100])
def test_a_torn_line_and_a_removed_image_are_made_again_and_nothing_else(model, whole, folder, lost):
    (folder / "metadata.jsonl").write_bytes(whole["metadata.jsonl"][:-lost])
    (folder / "000000-01.png").unlink()
    untouched = (folder / "000001-00.png").stat().st_ino
    model.generate_to_folder(PROMPTS, folder, **QUICK)
    assert files(folder) == whole
    assert (folder / "000001-00.png").stat().st_ino == untouched


def test_the_command_continues_a_folder_with_more_prompts(model, whole, tmp_path):
    model.generate_to_folder(PROMPTS[:2], tmp_path / "run-1.5", **QUICK)
    (tmp_path / "prompts.txt").write_text("\n".join(PROMPTS))
    out, file = tmp_path / "run-1.5", tmp_path / "prompts.txt"
    command(prompt_file=file, out=out, model="builtin", samples=2, level="small")
    assert files(out) == whole


@pytest.mark.parametrize(
    ("prompts", "changes", "message"),
    [
        (PROMPTS, {"seed": 1}, r"other settings \(seed 0, now 1\)"),
        (PROMPTS, {"n": 3}, r"other settings \(n 2, now 3\)"),
        (PROMPTS, {"guidance": 2}, r"other settings \(guidance 1.3, now 2.0\)"),
        (PROMPTS, {"negative_prompt": "a star"}, "negative_prompt null, now"),
        (PROMPTS, {"images": PAIR}, r"other settings \(images"),
        (PROMPTS[:2], {}, "has the images of 3 prompts, but only 2 are given"),
        (["a cross", *PROMPTS], {}, r"other prompts \(number 1 was 'a red circle'\)"),
    ],
)
def test_a_folder_of_other_settings_is_refused_and_left_alone(
    model, whole, folder, prompts, changes, message
):
    with pytest.raises(UserError, match=message):
        model.generate_to_folder(prompts, folder, **QUICK | changes)
    assert files(folder) == whole


def test_a_folder_of_edits_does_not_change_its_frame(model, tmp_path):
    model.generate_to_folder(["Make it blue."], tmp_path, WIDE, level="small")
    with pytest.raises(UserError, match=r"other settings \(aspect null, now \[1, 1\]\)"):
        model.generate_to_folder(
            ["Make it blue.", "Make it red."], tmp_path, WIDE, level="small", aspect="1:1"
        )


def test_a_folder_in_use_and_someone_else_s_metadata_are_refused(model, folder):
    with show_life(folder / ".writing"), pytest.raises(UserError, match="another process is writing to it"):
        model.generate_to_folder(PROMPTS, folder, **QUICK)
    (folder / ".settings.json").unlink()
    with pytest.raises(UserError, match=r"has a metadata\.jsonl, but no"):
        model.generate_to_folder(PROMPTS, folder, **QUICK)
