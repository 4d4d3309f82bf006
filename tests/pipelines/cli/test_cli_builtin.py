"""The model that comes with the package: it is there for newcomers, and draws what they ask for."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from PIL import Image

from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.sample_data.scenes.prompts import Prompt, random_prompts
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.folders import find_weights
from nextscale.model.exports.resolve import find_exported
from nextscale.model.inference.generator import Generator

pytestmark = pytest.mark.integration

Run = Callable[..., CompletedProcess[str]]


def test_a_newcomer_gets_a_picture_and_hears_whose_it_is(nextscale: Run, tmp_path: Path) -> None:
    done = nextscale("generate", "a red dragon", "--n", "1", "-o", "out.png")
    assert (done.returncode, done.stdout) == (0, "out.png\n")
    assert "model: scenes, the default shipped model" in done.stderr
    assert "the model was not trained on 'dragon'" in done.stderr
    assert Image.open(tmp_path / "out.png").size == (64, 64)


def test_another_language_is_named_and_a_prompt_beyond_the_context_refused(in_process: Run) -> None:
    done = in_process("generate", "ein roter Kreis", "红色的圆")
    assert done.returncode == 0
    assert "not trained on 'ein', 'roter', 'kreis', '红" in done.stderr
    done = in_process("generate", "a " * 40_000)
    assert done.returncode == 1
    assert "exceed the model's 32768; shorten the prompt" in done.stderr


def test_no_option_is_ignored_with_text(in_process: Run) -> None:
    cold, hot = (
        in_process("generate", "--text", "a", "--max-text=8", "--temperature", t) for t in ("0.1", "50")
    )
    assert cold.stdout != hot.stdout
    assert "--top-k: applies only to images" in in_process("generate", "--text", "a", "--top-k=1").stderr


def test_a_sheet_is_no_picture_to_edit(in_process: Run) -> None:
    assert in_process("generate", "a red circle", "--n", "2", "-o", "sheet.png").returncode == 0
    done = in_process("generate", "make it blue", "--image", "sheet.png")
    assert done.returncode == 1
    assert "sheet.png: a grid of several images, not a single image. Generate it with --n 1" in done.stderr


def test_every_scale_can_be_shown(in_process: Run, tmp_path: Path) -> None:
    done = in_process("generate", "a red circle", "--n", "1", "--show-scales", "-o", "scales.png")
    assert done.returncode == 0
    assert Image.open(tmp_path / "scales.png").width > 6 * 64


def test_the_last_scale_is_the_picture(generator: Generator) -> None:
    sampling = read_exported(find_exported("builtin")).sampling
    (whole,) = generator.sample("a red circle", [0], sampling)
    *before, last = replace(generator, show_scales=True).sample("a red circle", [0], sampling)
    assert len(before) == 5
    assert last.tobytes() == whole.tobytes() not in {image.tobytes() for image in before}


def test_options_of_homes_do_not_go_with_an_exported_model(in_process: Run) -> None:
    done = in_process("generate", "a", "--model", "builtin", "--stage", "sft")
    assert done.returncode == 1
    assert "--stage: applies only to a home, not to an exported model" in done.stderr


@pytest.fixture(scope="module")
def generator() -> Generator:
    """The model, ready to draw."""
    settings = read_exported(find_exported("builtin"))
    level = settings.levels[settings.level]
    return load_generator("builtin/transformer", "builtin/decoder", level, settings.text_tokenizer)


def test_it_draws_what_one_asks(generator: Generator) -> None:
    """Single shapes, in random colours, places and sizes; by pictures of other prompts few are met."""
    prompts = [p for p in random_prompts(7, 200) if p.truth.tag in ("single_object", "colors", "place")][:24]
    sampling = read_exported(find_exported("builtin")).sampling
    pictures = [generator.sample(prompt.text, [0], sampling)[0] for prompt in prompts]

    def right(asked: list[Prompt]) -> float:
        verdicts = [verify(image, prompt.truth) for image, prompt in zip(pictures, asked, strict=True)]
        return sum(verdict.passed for verdict in verdicts) / len(verdicts)

    assert right(prompts) > 0.7
    assert right([*prompts[1:], prompts[0]]) < 0.2


def test_its_card_says_how_well_it_draws_and_it_is_small() -> None:
    folder = find_weights("builtin/README.md").parent
    card = (folder / "README.md").read_text()
    assert re.search(r"\| single object \| [01]\.\d\d \| 0\.\d\d to \d\.\d\d \|", card)
    assert re.search(r"\| held out \| 0\.\d\d \|", card)
    assert sum(file.stat().st_size for file in folder.rglob("*")) < 60e6


def test_it_tells_a_story(in_process: Run, tmp_path: Path) -> None:
    assert (
        in_process("generate", "--interleaved", "a story about a red circle on a white background").returncode
        == 0
    )
    assert re.search(
        r"out-1.png\)\s+The red circle moves .*\s+!\[image\]\(out-2.png", (tmp_path / "out.md").read_text()
    )


def test_only_a_file_that_is_named_with_out_is_replaced(in_process: Run, tmp_path: Path) -> None:
    assert in_process("generate", "a red circle").stdout == "out.png\n"
    first = (tmp_path / "out.png").read_bytes()
    assert in_process("generate", "Make it blue.", "--image", "out.png").stdout == "out-2.png\n"
    assert (tmp_path / "out.png").read_bytes() == first
    assert in_process("generate", "a blue star", "-o", "out.png").stdout == "out.png\n"
    assert (tmp_path / "out.png").read_bytes() != first
