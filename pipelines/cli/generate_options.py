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
    Option("--image", "-i", help="Input image: to edit, to describe, or as an example. Repeatable."),
]
Mask = Annotated[
    Path | None,
    Option(help="Inpaint the last --image: white is regenerated, and all other pixels stay unchanged."),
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
Text = Annotated[bool, Option("--text", help="Generate text instead of an image.")]
Think = Annotated[bool, Option("--think", help="Generate a chain of thought, then the image.")]
Interleaved = Annotated[bool, Option("--interleaved", help="Generate interleaved text and images.")]
Samples = Annotated[
    int, Option("--n", min=1, max=64, help="Samples per prompt. In a single file, several come as a grid.")
]
Seed = Annotated[int, Option(min=0, help="The same seed gives the same images.")]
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
        "the average of several, such as 400+500; or `best`, the one with the lowest held-out loss.",
    ),
]
ShowScales = Annotated[bool, Option("--show-scales", help="Show each image as it was after every scale.")]
Refine = Annotated[bool, Option("--refine", help="Decode with the diffusion decoder, if the model has one.")]
MaxText = Annotated[int, Option(min=1, help="Maximum number of text tokens.")]
MaxImages = Annotated[int, Option(min=1, help="Maximum number of --interleaved images.")]
Guidance = Annotated[
    float | None, Option(min=0, help=f"Classifier-free guidance (CFG) scale; 1 means none. {RECIPES}")
]
ImageGuidance = Annotated[
    float | None, Option(min=0, help=f"CFG scale of --image; if unset, the same as the prompt's. {RECIPES}")
]
Temperature = Annotated[
    float | None, Option(min=0.01, help=f"Sampling temperature; higher is more varied. {RECIPES}")
]
FinalTemperature = Annotated[
    float | None, Option(min=0.01, help=f"Temperature at the finest scale; if unset, constant. {RECIPES}")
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
TopK = Annotated[int | None, Option(min=0, help=f"Top-k sampling of image codes; 0 keeps all. {RECIPES}")]
TopP = Annotated[
    float | None,
    Option(min=0.01, max=1, help=f"Nucleus (top-p) sampling of image codes; 1 keeps all. {RECIPES}"),
]
