"""Implement `nextscale generate`, which wraps `nextscale.Model` with file handling and progress bars."""

from __future__ import annotations

import io
import re
import sys
import tempfile
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import nextscale
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.model.inference.options import Options, checked
from nextscale.pipelines.cli.arguments import generate_options as flags
from nextscale.pipelines.cli.arguments.options import HomeOption, ModelOption, StageOption
from nextscale.pipelines.cli.arguments.output_file import (
    DEFAULT_STEM,
    NothingWritten,
    find_default_output,
    require_writable,
    write_new_files,
)

if TYPE_CHECKING:
    from PIL import Image

    from nextscale.model.inference.outputs import Generation
    from nextscale.model.transformer.generation.generate import Progress
    from nextscale.pipelines.api.views import View


class Mode(StrEnum):
    """The kind of output to generate: an image, text, reasoning then an image, or both interleaved."""

    picture = "picture"
    text = "text"
    think = "think"
    interleaved = "interleaved"


_ONE_IMAGE = (Mode.picture, Mode.think)


@flags.with_sampling_flags
def generate(
    prompts: flags.Prompts = None,
    out: flags.Out = None,
    home: HomeOption = None,
    prompt_file: flags.PromptFile = None,
    images: flags.Images = None,
    text: flags.Text = False,
    think: flags.Think = False,
    interleaved: flags.Interleaved = False,
    samples: flags.Samples = 1,
    seed: flags.Seed = 0,
    aspect: flags.Aspect = None,
    level: flags.Level = None,
    model: ModelOption = None,
    stage: StageOption = None,
    step: flags.Step = None,
    show_scales: flags.ShowScales = False,
    refine: flags.Refine = False,
    max_text: flags.MaxText = 256,
    max_images: flags.MaxImages = 4,
    negative_prompt: flags.NegativePrompt = None,
    mask: flags.Mask = None,
    prompt_kind: flags.KindOfPrompt = None,
    device: flags.Device = None,
    dtype: flags.Dtype = None,
    **sampling: Any,
) -> None:
    """Generate images and text with the home's trained model, or with a shipped model if it has none.

    Examples:

    - `nextscale generate "a red circle" -o circle.png`
    - `nextscale generate "a red circle" "two blue stars" --n 8 --seed 7 --guidance 3 --aspect 16:9`
    - `nextscale generate --prompts prompts.txt -o samples`: one file per image; rerun it to resume
    - `nextscale generate "a circle" --negative-prompt "a red circle" --guidance 3`
    - `nextscale generate "a red circle" --show-scales`: the image after each scale
    - `nextscale generate "a red circle" --skipped-scales 1`: a faster draft of the same image
    - `nextscale generate "a red circle" --refine`: the same codes, decoded by the diffusion decoder
    - `nextscale generate "Change the background to black." --image circle.png -o dark.png`: an edit
    - `nextscale generate "a red circle left of a blue star" --image in.png --mask right.png`: inpainting
    - `nextscale generate "a red circle" --stage pretrain_256 --step 500`: sample a checkpoint
    - `nextscale generate --text --image circle.png`: describe an image
    - `nextscale generate "<image> is to <image> as <image> is to" -i a.png -i b.png -i c.png`: an analogy
    - `nextscale generate --think "draw a shape with three sides in the colour of grass"`: reason first
    - `nextscale generate --interleaved "a story about a red circle on a white background" -o story.md`
    - `nextscale generate --interleaved "<image> It rises. <image>" -i 1.png -i 2.png`: what happens next
    """
    from nextscale.model.inference.inputs import read_images

    mode = _mode(text, think, interleaved)
    options = Options(n=samples, seed=seed, aspect=aspect, level=level, negative_prompt=negative_prompt)
    options |= Options(show_scales=show_scales, refine=refine, max_text=max_text, max_images=max_images)
    options |= Options(prompt_kind=prompt_kind) | cast(Options, sampling)
    replaces = out is not None
    texts, out = read_prompts(prompts or [], prompt_file, needed=not images, mode=mode), _output(out, mode)
    is_folder = mode in _ONE_IMAGE and _is_folder(out)
    try:
        with _options_as_flags(), _save_warning_images(None if mode is Mode.text else out):
            # Validate the inputs before the model, which may take minutes to load.
            call = _Call(texts, read_images(images or []), mask, mode, checked(options, mode is Mode.text))
            loaded = nextscale.load(model, home=home, stage=stage, step=step, device=device, dtype=dtype)
            if is_folder:
                call.into_folder(loaded, out)
            else:
                call.into_file(loaded, out, replaces=replaces)
    except KeyboardInterrupt as interrupt:
        if is_folder:
            raise
        advice = ". With -o FOLDER, finished images are kept" if mode in _ONE_IMAGE else ""
        raise NothingWritten(advice) from interrupt


@dataclass(frozen=True)
class _Call:
    """A validated generation request, which can be run with its output in one file or in a folder."""

    prompts: list[str]
    images: list[Image.Image]
    mask: Path | None
    mode: Mode
    options: Options

    def into_folder(self, model: nextscale.Model, out: Path) -> None:
        from nextscale.pipelines.api.views import make_view

        with make_view() as view:
            report = view.watch(f"generate {model.trained.name}", None)
            options, think = self.options | Options(progress=report.progress), self.mode is Mode.think
            model.generate_to_folder(self.prompts, out, self.images, mask=self.mask, think=think, **options)
        print(out)

    def into_file(self, model: nextscale.Model, out: Path, *, replaces: bool) -> None:
        from nextscale.pipelines.api.views import make_view

        name, different = f"generate {model.trained.name}", list(dict.fromkeys(self.prompts))
        with make_view() as view:
            progress = watch_writing(view, name, self.mode, bool(self.options.get("refine")))
            options = self.options | Options(progress=progress)
            made = model.write(different, self.images, mode=self.mode.value, mask=self.mask, **options)
        # A repeated prompt is generated once, and its row is repeated in the grid.
        rows = dict(zip(different, made.written, strict=True))
        written = [rows[prompt] for prompt in self.prompts]
        _write(replace(made, prompts=self.prompts, written=written), self.mode, out, replaces)


def _mode(text: bool, think: bool, interleaved: bool) -> Mode:
    chosen = [mode for mode, on in zip(list(Mode)[1:], (text, think, interleaved), strict=True) if on]
    if len(chosen) > 1:
        names = " and ".join(f"--{mode}" for mode in chosen)
        raise UserError(f"{names} cannot be combined", "generate", "Choose one")
    return chosen[0] if chosen else Mode.picture


def _output(out: Path | None, mode: Mode) -> Path:
    """Return the output path, by default the first free one of `out.png`, `out-2.png` and so on.

    A file is checked for writability now, so that no generated result is lost later.
    """
    if out and mode is Mode.text:
        print("warning: --text prints its result, and writes nothing to --out", file=sys.stderr)
    suffix = ".md" if mode is Mode.interleaved else ".png"
    out = out or find_default_output(suffix)
    if re.match(r"[a-z0-9]+:/", str(out)):
        raise UserError("only a local path can be written", "--out", "Copy the files to the store afterwards")
    if mode is Mode.interleaved or (mode is not Mode.text and not _is_folder(out)):
        require_writable(out, suffix)
    return out


def _is_folder(out: Path) -> bool:
    """Return whether an output path means a folder: it is one, or has no file extension (`guidance-1.5`)."""
    if out.suffix.lower() == ".png":
        return False
    return out.is_dir() or not re.fullmatch(r"\.[a-zA-Z]{2,5}", out.suffix)


@contextmanager
def _save_warning_images(out: Path | None) -> Iterator[None]:
    """Within the block, save the image that is attached to a warning, and add its path to the message.

    The image shows an input next to the tokenizer's poor reconstruction of it. It is saved beside `out`, or
    in a temporary folder if `out` is None. It replaces no file.
    """
    show = warnings.showwarning

    def with_picture(message: Warning | str, *more: Any) -> None:
        if picture := getattr(message, "picture", None):
            beside = out.absolute() if out else Path(tempfile.mkdtemp(), "image")
            wanted, data = beside.with_name(f"{beside.stem}-reconstruction.png"), io.BytesIO()
            picture.save(data, "PNG")
            with suppress(OSError, UserError):  # The warning must be shown even if its image cannot be saved.
                path = write_new_files(wanted, lambda path: {path.name: data.getvalue()})
                message = Notice(f"{message}. Your image and what the model sees of it: {path}")
        show(message, *more)

    warnings.showwarning = with_picture  # type: ignore[assignment]
    try:
        yield
    finally:
        warnings.showwarning = show


@contextmanager
def _options_as_flags() -> Iterator[None]:
    """Rewrite the option names in a `UserError` from the block as flags, such as `top_k` as `--top-k`."""
    names = (*Options.__annotations__, "mask", "device", "dtype")
    flag = {name: f"--{name.replace('_', '-')}" for name in names}
    try:
        yield
    except UserError as error:
        fix = re.sub(r"`(\w+)`", lambda quoted: flag.get(quoted[1], quoted[0]), error.fix)
        if error.where not in flag and fix == error.fix:
            raise
        raise UserError(error.what, flag.get(error.where, error.where), fix) from error


def read_prompts(
    prompts: list[str], file: Path | None, *, needed: bool, mode: Mode = Mode.picture
) -> list[str]:
    """Return the given prompts followed by the prompts in `file`, as the model gets them in this mode.

    Raises:
        UserError: a prompt is needed but there is none, or the file cannot be read.
    """
    from nextscale.model.inference.inputs import normalise_prompts

    given = [*prompts, *(_read_file(file) if file else ())]
    texts = [text for text in normalise_prompts(given, mode.value) if text.strip()]
    if not texts and needed:
        raise UserError("no prompt given", "generate", 'For example: nextscale generate "a red circle"')
    return texts or [""]


def _read_file(file: Path) -> Iterator[str]:
    from nextscale.jobs.generate.prompt_files import read_prompt_file

    for place, entry in read_prompt_file(file):
        if not isinstance(prompt := entry if isinstance(entry, str) else entry.get("prompt"), str):
            raise UserError("no text in `prompt`", place, "Correct or remove this line")
        for name in () if isinstance(entry, str) else sorted(entry.keys() & {"seed", "negative_prompt"}):
            flag = f"--{name.replace('_', '-')}"
            warn(Notice(f"{file}: the field `{name}` is ignored; {flag} sets it for all prompts"))
        yield prompt


def watch_writing(view: View, name: str, mode: Mode, refine: bool = False) -> Progress:
    """Start the progress bars for a generation, and return the callback that updates them.

    There is a bar for scales if the mode generates images, for tokens if it generates text, and for `refine`.
    """
    units = {Mode.picture: ["scales"], Mode.text: ["tokens"]}.get(mode, ["tokens", "scales"])
    units += ["refined"] * refine
    reports = {unit: view.watch(name, unit if len(units) > 1 else None) for unit in units}
    return lambda done, most, unit: reports[unit].progress(done, most, unit)


def _write(generation: Generation, mode: Mode, out: Path, replaces: bool) -> None:
    """Print the generated text, write the image or Markdown files, and print the main file's path.

    Args:
        replaces: whether the user has named `out`. If not, the files get default names that are still free.
    """
    from nextscale.infra.files.storage import publish_bytes
    from nextscale.jobs.generate.output_files import markdown_files, sheet_png
    from nextscale.model.inference.outputs import texts

    if mode in (Mode.text, Mode.think):
        for samples in generation.written:
            for written in samples:
                print(" ".join(texts(written)))
    if mode is Mode.text:
        return

    def render(path: Path) -> dict[str, bytes]:
        if mode is Mode.interleaved:
            return markdown_files(generation, path.stem)
        return {path.name: sheet_png(generation)}

    if replaces:
        for name, content in render(out).items():
            publish_bytes(str(out.with_name(name)), content)
    else:
        out = write_new_files(out.with_stem(DEFAULT_STEM), render)
    print(out)
