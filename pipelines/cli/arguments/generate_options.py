"""Declare the arguments and options of `nextscale generate`, with their help texts."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, BadParameter, Option

from nextscale.model.inference.options import PromptKind
from nextscale.model.transformer.generation.sampling_options import OPTIONS, TYPES

RECIPES = "Default: as in the recipe."

Prompts = Annotated[
    list[str] | None,
    Argument(
        help="One or more prompts, each in quotes. `<image>` marks where an --image goes.",
        metavar="PROMPT...",
    ),
]
Out = Annotated[
    Path | None,
    Option(
        "--out",
        "-o",
        help="Output path. A PNG file gets one row of images per prompt. A folder gets one file per image "
        "and a metadata.jsonl, and is resumed if you run the command again. "
        "Default: out.png, or out.md with --interleaved. If that file exists, the default is out-2.png, "
        "out-3.png and so on.",
    ),
]
PromptFile = Annotated[
    Path | None, Option("--prompts", help="File with more prompts: one per line, JSON lines or CSV.")
]
Images = Annotated[
    list[Path] | None,
    Option("--image", "-i", help="Input image: to edit, to describe, or as an example. Repeatable."),
]
Mask = Annotated[
    Path | None,
    Option(help="Mask for inpainting the last --image: white areas are regenerated, and the rest is kept."),
]
KindOfPrompt = Annotated[
    PromptKind | None,
    Option(
        help="With --mask: whether the prompt is an instruction, describes the whole image, or only the "
        "masked region. Default: guessed from the prompt."
    ),
]
NegativePrompt = Annotated[
    str | None, Option(help="What the images should not show. Needs guidance above 1.")
]
Text = Annotated[bool, Option("--text", help="Generate text instead of an image.")]
Think = Annotated[bool, Option("--think", help="Generate a chain of thought, then the image.")]
Interleaved = Annotated[bool, Option("--interleaved", help="Generate interleaved text and images.")]
Samples = Annotated[
    int, Option("--n", min=1, max=64, help="Samples per prompt. In a PNG file, they form a grid.")
]
Seed = Annotated[int, Option(min=0, help="Random seed. The same seed gives the same images.")]
Aspect = Annotated[
    str | None,
    Option(
        metavar="W:H",
        help="Aspect ratio, rounded to the nearest that the resolution level has. "
        "Default: the ratio of the last --image, else 1:1.",
    ),
]
Level = Annotated[
    str | None, Option(help="Name of a resolution level in the recipe. Default: the training stage's level.")
]
Step = Annotated[
    str | None,
    Option(
        metavar="STEP[+STEP...]",
        help="Checkpoint to use, even while its stage is still training: a step; several steps to "
        "average, such as 400+500; or `best`, the checkpoint with the lowest held-out loss.",
    ),
]
ShowScales = Annotated[
    bool, Option("--show-scales", help="Also show the intermediate image after each scale.")
]
Refine = Annotated[bool, Option("--refine", help="Decode with the diffusion decoder, if the model has one.")]
MaxText = Annotated[int, Option(min=1, help="Maximum number of text tokens.")]
MaxImages = Annotated[int, Option(min=1, help="Maximum number of images with --interleaved.")]
Device = Annotated[
    str | None, Option(help="Torch device, such as cpu, cuda:1 or mps. Default: a CUDA GPU if there is one.")
]
Dtype = Annotated[
    str | None,
    Option(
        help="bfloat16, float16 or float32. Default: bfloat16 on a GPU that supports it, "
        "float16 on a T4 or V100 unless the model overflows, else float32."
    ),
]


def with_sampling_flags[Command: Callable[..., None]](command: Command) -> Command:
    """Give a command a flag for each sampling option, by changing the signature that Typer reads.

    The command receives the options in `**kwargs`.
    """
    signature = inspect.signature(command, eval_str=True)
    parameters = {name: one for name, one in signature.parameters.items() if one.kind is not one.VAR_KEYWORD}
    for name in OPTIONS:
        keyword = inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None)
        parameters[name] = keyword.replace(annotation=_sampling_flag(name))
    command.__signature__ = signature.replace(parameters=list(parameters.values()))  # type: ignore[attr-defined]
    return command


def _sampling_flag(name: str) -> Any:
    """Return the annotation from which Typer makes the flag of a sampling option."""
    option = OPTIONS[name]

    # Typer's own `min` cannot exclude the bound itself.
    def check_range(value: float | None) -> float | None:
        if value is not None and not option.allows(value):
            raise BadParameter(f"{value} is not in the range: {option.describe_range()}")
        return value

    text = f"{option.description} Range: {option.describe_range()}. {RECIPES}"
    return Annotated[TYPES[name] | None, Option(help=text, callback=check_range, rich_help_panel="Sampling")]
