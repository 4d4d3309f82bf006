"""The arguments of `nextscale generate`, with their help."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from nextscale.jobs.generation.options import PromptKind

RECIPES = "Default: as in the recipe."

Prompts = Annotated[
    list[str] | None,
    Argument(
        help="One or more prompts, each in quotes. `<image>` marks the place of an --image.",
        metavar="PROMPT...",
    ),
]
Out = Annotated[
    Path | None,
    Option(
        "--out",
        "-o",
        help="out.png, with a row of images per prompt; out.md for --interleaved; or a folder, which gets a "
        "file for each image and a metadata.jsonl, and is continued if the command runs again.",
    ),
]
PromptFile = Annotated[
    Path | None, Option("--prompts", help="File with more prompts: one per line, JSON lines or CSV.")
]
Images = Annotated[
    list[Path] | None,
    Option("--image", "-i", help="Input picture: to edit, to describe, or as an example. Repeatable."),
]
Mask = Annotated[
    Path | None,
    Option(help="Inpaint the last --image: white is redrawn, and all other pixels stay exactly as they are."),
]
KindOfPrompt = Annotated[
    PromptKind | None,
    Option(
        help="With --mask: whether the prompt is an instruction, describes the whole image, or only the "
        "masked region. Default: guessed from its words."
    ),
]
NegativePrompt = Annotated[
    str | None, Option(help="What the images should not show. Needs guidance above 1.")
]
Text = Annotated[bool, Option("--text", help="Write text instead of a picture.")]
Think = Annotated[bool, Option("--think", help="Write text first, then the picture.")]
Interleaved = Annotated[bool, Option("--interleaved", help="Write text and pictures until the model stops.")]
Samples = Annotated[
    int, Option("--n", min=1, max=64, help="Samples per prompt. In a single file, several come as a sheet.")
]
Seed = Annotated[int, Option(min=0, help="The same seed gives the same pictures.")]
Aspect = Annotated[
    str | None,
    Option(
        metavar="W:H",
        help="Aspect ratio; the level's nearest is used. Default: that of the last --image, else 1:1.",
    ),
]
Level = Annotated[str | None, Option(help="Resolution level in the recipe. Default: the stage's.")]
Step = Annotated[
    str | None,
    Option(
        metavar="STEP[+STEP...]",
        help="Use the stage's checkpoint of this step, also while it is still training; "
        "or the mean of several, such as 400+500.",
    ),
]
ShowScales = Annotated[bool, Option("--show-scales", help="Show each picture as it was after every scale.")]
Refine = Annotated[bool, Option("--refine", help="Draw with the diffusion decoder, if the model has one.")]
MaxText = Annotated[int, Option(min=1, help="Maximum number of text tokens.")]
MaxImages = Annotated[int, Option(min=1, help="Maximum number of --interleaved pictures.")]
Guidance = Annotated[
    float | None, Option(min=0, help=f"Weight of the prompt; 1 means no guidance. {RECIPES}")
]
ImageGuidance = Annotated[
    float | None, Option(min=0, help=f"Weight of --image; if unset, the same as the prompt's. {RECIPES}")
]
Temperature = Annotated[
    float | None, Option(min=0.01, help=f"Below 1 is safer, above 1 more varied. {RECIPES}")
]
FinalTemperature = Annotated[
    float | None, Option(min=0.01, help=f"For the finest scale; if unset, the same for all. {RECIPES}")
]
SkippedScales = Annotated[
    int | None,
    Option(min=0, help=f"Stop so many scales before the finest: faster, with less detail. {RECIPES}"),
]
Device = Annotated[str | None, Option(help="Such as cpu or cuda:1. Default: a GPU if there is one.")]
Dtype = Annotated[
    str | None,
    Option(help="bfloat16, float16 or float32. Default: bfloat16 on a GPU that has it, else float32."),
]
TopK = Annotated[
    int | None, Option(min=0, help=f"Sample from the k most likely codes; 0 means all. {RECIPES}")
]
TopP = Annotated[
    float | None,
    Option(min=0.01, max=1, help=f"Sample from the likeliest codes of this total share. {RECIPES}"),
]
