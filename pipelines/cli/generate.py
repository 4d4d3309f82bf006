"""`nextscale generate`: pictures and text from the trained model of a home."""

from __future__ import annotations

import math
import re
import sys
import textwrap
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.jobs.fingerprints._shipped import is_shipped_model
from nextscale.pipelines.cli.options import HomeOption, ModelOption, StageOption
from nextscale.pipelines.cli.output_file import require_writable

if TYPE_CHECKING:
    from nextscale.jobs.diffusion.settings import Refiner
    from nextscale.jobs.generation.generator import Ask
    from nextscale.jobs.generation.output_files import Generation
    from nextscale.jobs.serve.settings import Trained
    from nextscale.jobs.tokenizer.settings import Level
    from nextscale.model.transformer.generate import Progress
    from nextscale.pipelines.cli.console import View

RECIPES = "Default: as in the recipe."
MAX_IMAGE_BYTES = 50_000_000


class Mode(StrEnum):
    """What to generate."""

    picture = "picture"
    text = "text"
    think = "think"
    interleaved = "interleaved"


def generate(
    prompts: Annotated[
        list[str] | None,
        typer.Argument(
            help="One or more prompts, each in quotes. `<image>` marks the place of an --image.",
            metavar="PROMPT...",
        ),
    ] = None,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out",
            "-o",
            help="File to write: out.png, a row of pictures per prompt, or out.md for --interleaved.",
        ),
    ] = None,
    home: HomeOption = None,
    prompt_file: Annotated[
        Path | None,
        typer.Option("--prompts", help="File with more prompts: one per line, JSON lines or CSV."),
    ] = None,
    images: Annotated[
        list[Path] | None,
        typer.Option(
            "--image", "-i", help="Input picture: to edit, to describe, or as an example. Repeatable."
        ),
    ] = None,
    text: Annotated[bool, typer.Option("--text", help="Write text instead of a picture.")] = False,
    think: Annotated[bool, typer.Option("--think", help="Write text first, then the picture.")] = False,
    interleaved: Annotated[
        bool, typer.Option("--interleaved", help="Write text and pictures until the model stops.")
    ] = False,
    samples: Annotated[
        int,
        typer.Option("--n", min=1, max=64, help="Samples per prompt. Several pictures come as a sheet."),
    ] = 1,
    seed: Annotated[int, typer.Option(min=0, help="The same seed gives the same pictures.")] = 0,
    aspect: Annotated[
        str | None,
        typer.Option(
            metavar="W:H",
            help="Aspect ratio; the level's nearest is used. Default: that of the last --image, else 1:1.",
        ),
    ] = None,
    level: Annotated[
        str | None, typer.Option(help="Resolution level in the recipe. Default: the stage's.")
    ] = None,
    model: ModelOption = None,
    stage: StageOption = None,
    step: Annotated[
        str | None,
        typer.Option(
            metavar="STEP[+STEP...]",
            help="Use the stage's checkpoint of this step, also while it is still training; "
            "or the mean of several, such as 400+500.",
        ),
    ] = None,
    show_scales: Annotated[
        bool, typer.Option("--show-scales", help="Show each picture as it was after every scale.")
    ] = False,
    refine: Annotated[
        bool, typer.Option("--refine", help="Draw with the diffusion decoder, if the model has one.")
    ] = False,
    max_text: Annotated[int, typer.Option(min=1, help="Maximum number of text tokens.")] = 256,
    max_images: Annotated[int, typer.Option(min=1, help="Maximum number of --interleaved pictures.")] = 4,
    guidance: Annotated[
        float | None, typer.Option(min=0, help=f"Weight of the prompt; 1 means no guidance. {RECIPES}")
    ] = None,
    image_guidance: Annotated[
        float | None,
        typer.Option(min=0, help=f"Weight of --image; if unset, the same as the prompt's. {RECIPES}"),
    ] = None,
    temperature: Annotated[
        float | None, typer.Option(min=0.01, help=f"Below 1 is safer, above 1 more varied. {RECIPES}")
    ] = None,
    final_temperature: Annotated[
        float | None,
        typer.Option(min=0.01, help=f"For the finest scale; if unset, the same for all. {RECIPES}"),
    ] = None,
    top_k: Annotated[
        int | None, typer.Option(min=0, help=f"Sample from the k most likely codes; 0 means all. {RECIPES}")
    ] = None,
    top_p: Annotated[
        float | None,
        typer.Option(min=0.01, max=1, help=f"Sample from the likeliest codes of this total share. {RECIPES}"),
    ] = None,
) -> None:
    """Generate pictures and text with the trained model of the home; without one, with that of nextscale.

    Examples:

    - `nextscale generate "a red circle" -o circle.png`
    - `nextscale generate "a red circle" "two blue stars" --n 8 --seed 7 --guidance 3 --aspect 16:9`
    - `nextscale generate "a red circle" --show-scales`: how the picture comes into being, scale by scale
    - `nextscale generate "a red circle" --refine`: the same codes, drawn by the diffusion decoder
    - `nextscale generate "Change the background to black." --image circle.png -o dark.png`: an edit
    - `nextscale generate "a red circle" --stage pretrain_256 --step 500`: how training is getting on
    - `nextscale generate --text --image circle.png`: describe a picture
    - `nextscale generate "<image> is to <image> as <image> is to" -i a.png -i b.png -i c.png`: by example
    - `nextscale generate --think "draw a shape with three sides in the colour of grass"`: text first
    - `nextscale generate --interleaved "a story about a red circle on a white background" -o story.md`
    - `nextscale generate --interleaved "<image> It rises. <image>" -i 1.png -i 2.png`: what happens next
    """
    from nextscale.pipelines.cli.console import make_view
    from nextscale.pipelines.workspace.trained import find_trained

    chosen = [mode for mode, on in zip(list(Mode)[1:], (text, think, interleaved), strict=True) if on]
    if len(chosen) > 1:
        names = " and ".join(f"--{mode}" for mode in chosen)
        raise UserError(f"{names} cannot be combined", "generate", "Choose one")
    mode = chosen[0] if chosen else Mode.picture
    texts = read_prompts(prompts or [], prompt_file, needed=not images)
    suffix = ".md" if mode is Mode.interleaved else ".png"
    out = out or Path(f"out{suffix}")
    if mode is not Mode.text:
        require_writable(out, suffix)

    trained = find_trained(home, model, stage, step)
    refiner = _refiner(trained, mode) if refine else None

    from nextscale.jobs.generation.generator import generate as sample  # loads torch, which takes seconds

    changes = {
        "guidance": guidance,
        "image_guidance": image_guidance,
        "temperature": temperature,
        "final_temperature": final_temperature,
        "top_k": top_k,
        "top_p": top_p,
    }
    asks = _asks(texts, images or [], mode, max_text, max_images)
    _name_unknown_words(texts, trained)
    if level is not None and level not in trained.levels:
        raise UserError(f"no level {level!r}", "--level", f"Levels: {', '.join(trained.levels)}")
    wanted_level = trained.levels[level or trained.level]
    with make_view() as view:
        generation = sample(
            trained.transformer,
            trained.tokenizer,
            wanted_level,
            asks,
            text_tokenizer=trained.text_tokenizer,
            samples=samples,
            seed=seed,
            sampling=trained.sampling.model_copy(update=_given(changes, mode)),
            aspect=_shape(aspect, asks[0], wanted_level),
            show_scales=show_scales,
            refiner=refiner,
            progress=watch_writing(view, f"generate {trained.name}", mode, refine),
        )
    _write(generation, mode, out)


def _refiner(trained: Trained, mode: Mode) -> Refiner:
    if mode is Mode.text:
        raise UserError("applies only to pictures", "--refine", "Leave out --text")
    if trained.refiner is None:
        fix = "Give its recipe a section `diffusion`, as in docs/diffusion.md, and run it"
        raise UserError(f"the model {trained.name} has no trained diffusion decoder", "--refine", fix)
    return trained.refiner


def _given(options: dict[str, float | None], mode: Mode) -> dict[str, float]:
    """The sampling options that were given, by their names in a recipe."""
    given = {name: value for name, value in options.items() if value is not None}
    for name, value in given.items():
        option = f"--{name.replace('_', '-')}"
        if not math.isfinite(value):
            raise UserError(f"cannot be {value}", option, "Give a finite number")
        if mode is Mode.text and name != "temperature":
            raise UserError("applies only to pictures", option, "With --text, use --temperature")
    return {f"text_{name}": value for name, value in given.items()} if mode is Mode.text else given


def read_prompts(prompts: list[str], file: Path | None, *, needed: bool) -> list[str]:
    """The prompts and those of a file, normalised like the captions that the model was trained on.

    Raises:
        UserError: a prompt is needed but there is none, or the file cannot be read.
    """
    from nextscale.jobs.curate.captions import normalise
    from nextscale.jobs.generation._prompt_files import read_prompt_file

    prompts = list(prompts)
    for place, entry in read_prompt_file(file) if file else ():
        if not isinstance(prompt := entry if isinstance(entry, str) else entry.get("prompt"), str):
            raise UserError("no text in `prompt`", place, "Correct or remove this line")
        prompts.append(prompt)
    # Bytes of another encoding on the command line are lone surrogates, which no tokenizer reads.
    prompts = [prompt.encode("utf-8", "replace").decode() for prompt in prompts]
    lines = (map(normalise, prompt.splitlines()) for prompt in prompts)
    texts = [text for text in ("\n".join(line).strip() for line in lines) if text]
    if not texts and not needed:
        return [""]
    if not texts:
        raise UserError("no prompt given", "generate", 'For example: nextscale generate "a red circle"')
    return texts


def _asks(texts: list[str], images: list[Path], mode: Mode, max_text: int, max_images: int) -> list[Ask]:
    """One request per prompt, all with the same pictures."""
    from nextscale.jobs.generation.generator import Ask
    from nextscale.jobs.generation.output_files import is_sheet
    from nextscale.jobs.media.images import DecodeError, decode

    pictures = []
    for path in images:
        try:
            if path.stat().st_size > MAX_IMAGE_BYTES:
                raise UserError(f"over {MAX_IMAGE_BYTES:,} bytes", str(path), "Make the picture smaller")
            data = path.read_bytes()
            if is_sheet(data):
                fix = "Generate it with --n 1 and a single prompt"
                raise UserError("a sheet of several pictures, not a picture", str(path), fix)
            pictures.append(decode(data))
        except OSError as error:
            reason = f"cannot read the picture ({error.strerror})"
            raise UserError(reason, str(path), "Check the path") from error
        except DecodeError as error:
            raise UserError(f"not a usable picture: {error.detail}", str(path), "Check the file") from error
    return [Ask(text, tuple(pictures), mode.value, max_text, max_images) for text in texts]


def _name_unknown_words(texts: list[str], trained: Trained) -> None:
    """Say which words the model has never read; it draws anyway."""
    from nextscale.jobs.generation.output_files import IMAGE_MARK
    from nextscale.jobs.models.exported import unknown_words

    if found := unknown_words(" ".join(texts).replace(IMAGE_MARK, " "), trained.words):
        known = (
            "It knows coloured shapes, in English"
            if trained.name in ("builtin", "scenes") and is_shipped_model(trained.name)
            else "See its card for what it knows"
        )
        named = textwrap.shorten(", ".join(repr(word[:30]) for word in found), 200, placeholder=" and more")
        print(f"the model has never read {named}. {known}", file=sys.stderr)


def _shape(aspect: str | None, ask: Ask, level: Level) -> tuple[int, int]:
    """Width and height with the wanted aspect ratio; prints a note if the level's nearest one differs."""
    from nextscale.model.scales import nearest

    if aspect is None:
        return ask.images[-1].size if ask.images else (1, 1)
    found = re.fullmatch(r"([1-9][0-9]{0,4})[:x]([1-9][0-9]{0,4})", aspect)
    if found is None:
        raise UserError(f"no aspect ratio {aspect!r}", "--aspect", "Write width:height, such as 16:9")
    width, height = int(found[1]), int(found[2])
    schedule = nearest(level.schedules(), width, height)
    if width * schedule.height != height * schedule.width:
        size = f"{schedule.width}x{schedule.height}"
        print(f"aspect {aspect}: the level's nearest is {size} pixels", file=sys.stderr)
    return width, height


def watch_writing(view: View, name: str, mode: Mode, refine: bool = False) -> Progress:
    """Start a progress bar for scales if the mode writes pictures, and one for tokens if it writes text."""
    units = {Mode.picture: ["scales"], Mode.text: ["tokens"]}.get(mode, ["tokens", "scales"])
    units += ["refined"] * refine
    reports = {unit: view.watch(name, unit if len(units) > 1 else None) for unit in units}
    return lambda done, most, unit: reports[unit].progress(done, most, unit)


def _write(generation: Generation, mode: Mode, out: Path) -> None:
    """Print the text, write the files, and print the name of the main one."""
    from nextscale.infra.storage import publish_bytes
    from nextscale.jobs.generation.output_files import markdown_files, sheet_png, texts

    if mode in (Mode.text, Mode.think):
        for samples in generation.written:
            for written in samples:
                print(" ".join(texts(written)))
    if mode is Mode.text:
        return
    if mode is Mode.interleaved:
        for name, content in markdown_files(generation, out.stem).items():
            publish_bytes(str(out.with_name(name)), content)
    else:
        publish_bytes(str(out), sheet_png(generation))
    print(out)
