"""Benchmarks: the section of the recipe, and the settings of the jobs."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, Field, PrivateAttr, model_validator

from nextscale.infra.plugins.settings import Plugin
from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.diffusion.settings import Refinement
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.extract.settings import FrameLevel
from nextscale.jobs.reinforce.settings import ObjectsReward, _plugin_by_default
from nextscale.jobs.vlm.settings import InClusterVllm, OpenAiEndpoint, TransformersModel

Kind = Literal["scenes", "geneval", "dpg", "wise", "prism", "imgedit", "omnicontext", "gedit"]

_AnyKind = Kind | Literal["plugin", "editcanvas"]

_Protocol = Literal["original", "area_512"]

_Category = Literal[
    "global", "local", "style", "text", "view",
    "subject_abstract", "subject_object", "subject_human", "subject_style",
]  # fmt: skip

Decision = Literal["accepted", "rejected"]

EDITING = ("imgedit", "omnicontext", "gedit")

_SCORERS = {"scenes": ("verifier",), "geneval": ("official", "objects"), "dpg": ("official", "openai")}
"""The others need a judge."""


class Verifier(Section):
    """A rule-based scorer that detects the shapes of synthetic scenes."""

    kind: Literal["verifier"] = "verifier"


class Official(Section):
    """The script in the repository of GenEval or DPG, which is executed, in an environment of its own."""

    kind: Literal["official"] = "official"
    python: str = Field(pattern="^[/~]")
    """That environment's interpreter, by its full path."""
    weights: Annotated[str | None, Weights("path")] = None
    """For GenEval: the folder with Mask2Former's weights."""


class Judge(OpenAiEndpoint):
    """A VLM judge behind an OpenAI-compatible API. It gets the official rubric, and may answer at length."""

    max_tokens: int = Field(default=4096, ge=1)
    max_side: int = Field(default=4096, ge=32)


class Rewriter(Judge):
    """A language model that rewrites each prompt (prompt upsampling). Images are scored against the
    original."""

    instruction: str = Field(
        default="Rewrite this prompt for an image generator in more detail. Keep every object, number, "
        "colour and position, and add no other objects. Answer with the new prompt only.\n\n{prompt}",
        pattern=r"\{prompt\}",
    )
    """The rewriter's prompt template, with `{prompt}` for the original."""


ScorerSettings = Annotated[Verifier | ObjectsReward | Official | Judge, Field(discriminator="kind")]


class PromptSettings(Section):
    """prompts/<benchmark>, without inputs."""

    kind: Kind
    """Which benchmark."""
    repository: Annotated[str | None, Weights("path")] = None
    """A clone of the benchmark's official repository, for its prompts and rubrics."""
    dataset: Annotated[str | None, Weights("dataset")] = None
    """The images to edit: a folder, or for OmniContext and GEdit also a name on Hugging Face."""
    official: bool = True
    """Require the official prompts; false accepts others, whose scores are not comparable."""
    limit: int | None = Field(default=None, ge=1)
    """Maximum prompts per category, for a quick look; null: all."""
    rewriter: Rewriter | None = None
    """A language model that rewrites the prompts before images are generated; null keeps them."""
    protocol: _Protocol = Field(default="original", exclude_if=lambda name: name == "original")
    """For GEdit: which version of its script prepares the images. `original`: the dataset's `input_image`,
    and the edit resized to it. `area_512`, as in later versions: `input_image_raw` and the edit, each resized
    to the area of 512x512 pixels."""


class _Measured(Section):
    """When and how the images of a benchmark are generated."""

    stages: list[str] | None = None
    """The stages after which it runs; null: those of `evaluation`."""
    samples: int | None = Field(default=None, ge=1, le=64)
    """Images per prompt; null: as published."""
    think: bool = False
    """Generate a chain of thought before each image."""
    refine: bool = False
    """Decode the images with the diffusion decoder. To measure its effect, list the benchmark twice."""
    sampling: Sampling | None = None
    """Sampling settings; null: those of `evaluation`."""
    min_scored: float = Field(default=0.9, ge=0, le=1)
    """A check fails if a smaller share of the images has a score."""


class Benchmark(_Measured, PromptSettings):
    """A benchmark of image generation or editing."""

    scorer: ScorerSettings = Verifier()
    """What scores the images; the benchmark determines which kinds are allowed."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.scorer.kind not in (kinds := _SCORERS.get(self.kind, ("openai",))):
            raise ValueError(f"{self.kind} needs a `scorer` of kind {' or '.join(kinds)}")
        if self.repository is None and self.kind != "scenes":
            raise ValueError(f"{self.kind} needs `repository`, a clone of the official one")
        if (self.dataset is None) == (self.kind in EDITING):
            raise ValueError(
                f"`dataset` (the images to edit) is required for {', '.join(EDITING)}, and only for these"
            )
        if self.protocol != "original" and self.kind != "gedit":
            raise ValueError(f"{self.kind} has only one `protocol`")
        return self


class CanvasSamples(Section):
    """How the samples of an EditCanvas benchmark are made from your images (paper, appendix B)."""

    images: Annotated[str, Weights("path")]
    """A folder of images that the model is not trained on, with any subfolders."""
    vlm: Annotated[OpenAiEndpoint | InClusterVllm | TransformersModel, Field(discriminator="kind")]
    """The vision-language model that writes the instructions; as the recipe's section `vlm`."""
    size: int = Field(default=560, ge=1, le=100_000)
    """How many images are chosen, each for one sample."""
    min_side: int = Field(default=1024, ge=1)
    """Pixels of an image's shorter side."""
    max_plain: float = Field(default=0.5, ge=0, le=1)
    """Share of an image's outline that may have a single colour; above it, the background is plain."""
    categories: list[_Category] | None = Field(default=None, min_length=1)
    """The categories to make samples for; null: all nine."""


class _CanvasPrompts(Section):
    """Where the samples and rubrics of an EditCanvas benchmark are, and which samples count."""

    kind: Literal["editcanvas"]
    repository: Annotated[str, Weights("path")]
    """A clone of GEdit's repository, for the rubric of edits."""
    subject_repository: Annotated[str, Weights("path")]
    """A clone of OmniContext's repository, for the rubric of subject-driven generation."""
    dataset: Annotated[str | None, Weights("path")] = None
    """In place of `make`: a folder of finished samples, listed in its `samples.jsonl`."""
    only_accepted: bool = False
    """Whether a sample counts only once it is accepted on the review page, and not until it is rejected."""
    protocol: _Protocol = "original"
    """How the judge sees edits. `original`: resized to their input; `area_512`: both at 512x512's area."""
    limit: int | None = Field(default=None, ge=1)
    """Samples of each category, for a quick look; null: all."""
    rewriter: Rewriter | None = None
    """A language model that rewrites the instructions before images are generated; null keeps them."""


class CanvasPromptSettings(_CanvasPrompts):
    """prompts/<benchmark> of an `EditCanvas`, with the input samples/<benchmark> unless it has `dataset`."""

    decisions: dict[str, Decision]


class EditCanvas(_Measured, _CanvasPrompts):
    """The paper's benchmark of editing and subject-driven generation, on samples of your own."""

    make: CanvasSamples | None = None
    """Makes the samples from your images; null needs `dataset`."""
    scorer: Judge
    """The vision-language model that scores the images."""
    _decisions: dict[str, Decision] = PrivateAttr(default={})
    """They belong to a home, and are never stored with its recipe."""

    @model_validator(mode="after")
    def _has_samples(self) -> Self:
        if (self.make is None) == (self.dataset is None):
            raise ValueError(
                "the paper's samples are not published: give either `make` or your own `dataset`"
            )
        return self

    def _reviewed(self, decisions: dict[str, Decision]) -> Self:
        """A copy with those of the decisions that change which samples count."""
        copy, decisive = self.model_copy(), ("accepted", "rejected") if self.only_accepted else ("rejected",)
        copy._decisions = {id_: one for id_, one in decisions.items() if one in decisive}
        return copy


class PluginScorer(Plugin):
    """Your own function of lists of images and prompts, which returns a score each."""

    kind: Literal["plugin"] = "plugin"
    bounds: tuple[float, float] = (0.0, 1.0)
    """The lowest and the highest possible score; confidence intervals depend on them."""

    @model_validator(mode="after")
    def _has_range(self) -> Self:
        if self.bounds[0] >= self.bounds[1]:
            raise ValueError("`bounds` needs the lowest score, then the highest")
        return self


class PluginBenchmark(_Measured, PluginScorer):
    """Your own benchmark: a scorer, and its prompts. See docs/extending.md."""

    prompts: list[Annotated[str, Field(pattern=r"\S")]] | None = Field(default=None, min_length=1)
    """The prompts; null: what the target's method `prompts` returns."""
    limit: int | None = Field(default=None, ge=1)
    """Maximum prompts per category, for a quick look; null: all."""
    rewriter: Rewriter | None = None
    """A language model that rewrites the prompts; null: none."""


class PluginPromptSettings(Section):
    """prompts/<benchmark> of a `PluginBenchmark`."""

    kind: Literal["plugin"] = "plugin"
    plugin: Plugin
    prompts: list[str] | None
    limit: int | None
    rewriter: Rewriter | None


class LmmsEval(Section):
    """Tasks of lmms-eval, which runs in an environment of its own and asks the model through our server."""

    kind: Literal["lmms_eval"]
    python: str = Field(pattern="^[/~]")
    """That environment's interpreter, by its full path."""
    tasks: list[Annotated[str, Field(pattern=r"^\w[\w-]*$")]] = Field(
        default=["mmstar", "chartqa", "ocrbench", "mme", "mmbench_en_dev_static", "mmmu_val", "textvqa_val"],
        min_length=1,
    )
    """Task names of lmms-eval; by default those of Table 13. This MMBench needs no judge; the other one
    guesses if it has none."""
    draws: bool = False
    """Whether the tasks expect images as answers, as `imgedit` and `gedit_bench` do."""
    include_path: Annotated[str | None, Weights("path")] = None
    """A folder with task files of your own."""
    limit: int | None = Field(default=None, ge=2, multiple_of=2)
    """Maximum questions per task; even, because MME's come in pairs. Null: all."""
    stages: list[str] | None = None
    """The stages after which it runs; null: those of `evaluation`."""
    sampling: Sampling | None = None
    """Sampling settings; null: those of `evaluation`."""


Benchmarks = dict[
    Annotated[str, Field(pattern="^[a-z][a-z0-9_]*$")],
    Annotated[
        Benchmark | EditCanvas | LmmsEval | PluginBenchmark,
        Field(discriminator="kind"),
        BeforeValidator(_plugin_by_default),
    ],
]


class DrawSettings(Section):
    """pictures/<stage>/<benchmark>, inputs prompts/<benchmark>, training/<stage> and tokenizer/decoder."""

    level: FrameLevel
    text_tokenizer: Annotated[str, Weights("text")]
    sampling: Sampling
    samples: int | None = None
    think: bool = False
    refinement: Refinement | None = Field(default=None, exclude_if=is_none)
    """With one, the last of diffusion/<stage> is an input, too."""


class ScoreSettings(Section):
    """evaluation/<stage>/<benchmark>, inputs its prompts and images, all trainings, earlier scores."""

    scorer: ScorerSettings | PluginScorer
    repository: Annotated[str | None, Weights("path")]
    min_scored: float


class LmmsSettings(Section):
    """The same for lmms-eval, with tokenizer/decoder in place of prompts and images."""

    benchmark: LmmsEval
    drawing: DrawSettings
