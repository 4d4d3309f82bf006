"""Define the recipe's `benchmarks` section, and the settings of the benchmark jobs."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import BeforeValidator, Field, PrivateAttr, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.common.vlm.settings import InClusterVllm, OpenAiEndpoint, TransformersModel
from nextscale.jobs.reinforce.settings import ObjectsReward, _plugin_by_default
from nextscale.model.diffusion.settings import Refinement
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import FrameLevel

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
"""The kinds of scorer that each benchmark allows. Benchmarks that are not listed need a VLM judge."""


class Verifier(Section):
    """A rule-based scorer that detects the shapes of synthetic scenes."""

    kind: Literal["verifier"] = "verifier"


class Official(Section):
    """A scorer that runs the official script of GenEval or DPG, in a separate Python environment."""

    kind: Literal["official"] = "official"
    python: str = Field(pattern="^[/~]")
    """The full path of the Python interpreter of the official script's environment."""
    weights: Annotated[str | None, Weights("path")] = None
    """The folder with Mask2Former's weights, which only GenEval needs."""


class Judge(OpenAiEndpoint):
    """A VLM judge behind an OpenAI-compatible API. It gets the official rubric, and may answer at length."""

    max_tokens: int = Field(default=4096, ge=1)
    max_side: int = Field(default=4096, ge=32)


class Rewriter(Judge):
    """A language model that rewrites each prompt before generation (prompt upsampling).

    The images are still scored against the original prompt.
    """

    instruction: str = Field(
        default="Rewrite this prompt for an image generator in more detail. Keep every object, number, "
        "colour and position, and add no other objects. Answer with the new prompt only.\n\n{prompt}",
        pattern=r"\{prompt\}",
    )
    """The rewriter's prompt template, in which `{prompt}` stands for the original prompt."""


ScorerSettings = Annotated[Verifier | ObjectsReward | Official | Judge, Field(discriminator="kind")]


class PromptSettings(Section):
    """The settings of the job `prompts/<benchmark>`, which has no inputs."""

    kind: Kind
    """The benchmark to run."""
    repository: Annotated[str | None, Weights("path")] = None
    """The path of a clone of the benchmark's official repository, which has its prompts and rubrics."""
    dataset: Annotated[str | None, Weights("dataset")] = None
    """The dataset of images to edit: a folder or, for OmniContext and GEdit, also a name on Hugging Face."""
    official: bool = True
    """Whether to require the official prompts. With false, others are accepted, but are not comparable."""
    limit: int | None = Field(default=None, ge=1)
    """The maximum number of prompts per category, for a quick run. null uses all prompts."""
    rewriter: Rewriter | None = None
    """A language model that rewrites the prompts before images are generated. null keeps them unchanged."""
    protocol: _Protocol = "original"
    """The version of GEdit's script to follow when preparing the images for the judge.

    `original` uses the dataset's `input_image`, and resizes the edited image to match. `area_512` follows
    later versions: it uses `input_image_raw`, and resizes both images to the area of 512x512 pixels.
    """


class _Measured(Section):
    """The settings that image benchmarks share: after which stages, and how, their images are generated."""

    stages: list[str] | None = None
    """The stages after which the benchmark runs. null means the stages of `evaluation`."""
    samples: int | None = Field(default=None, ge=1, le=64)
    """The number of images per prompt. null means the number in the benchmark's official protocol."""
    think: bool = False
    """Whether to generate a chain of thought before each image."""
    refine: bool = False
    """Whether to decode with the diffusion decoder. To measure its effect, list the benchmark twice."""
    sampling: Sampling | None = None
    """The sampling settings for this benchmark. null means those of `evaluation`."""
    min_scored: float = Field(default=0.9, ge=0, le=1)
    """The minimum fraction of the images that must get a score. Below it, a check fails."""


class Benchmark(_Measured, PromptSettings):
    """A benchmark of image generation or editing."""

    scorer: ScorerSettings = Verifier()
    """The scorer that rates the images. The benchmark determines which kinds are allowed."""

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
    """The settings for creating EditCanvas benchmark samples from your images (paper, appendix B)."""

    images: Annotated[str, Weights("path")]
    """A folder of images that the model is not trained on. Its subfolders are included."""
    vlm: Annotated[OpenAiEndpoint | InClusterVllm | TransformersModel, Field(discriminator="kind")]
    """The vision-language model that writes the instructions, with the same keys as the `vlm` section."""
    size: int = Field(default=560, ge=1, le=100_000)
    """The number of images to choose. Each image gives one sample."""
    min_side: int = Field(default=1024, ge=1)
    """The minimum length of an image's shorter side, in pixels."""
    max_plain: float = Field(default=0.5, ge=0, le=1)
    """The maximum fraction of an image's border in one colour. Above it, the background is too plain."""
    categories: list[_Category] | None = Field(default=None, min_length=1)
    """The categories to create samples for. null means all nine."""


class _CanvasPrompts(Section):
    """The settings that locate an EditCanvas benchmark's samples and rubrics, and select the samples."""

    kind: Literal["editcanvas"]
    repository: Annotated[str, Weights("path")]
    """The path of a clone of GEdit's repository, which has the rubric for edits."""
    subject_repository: Annotated[str, Weights("path")]
    """The path of a clone of OmniContext's repository, which has the rubric for subject-driven generation."""
    dataset: Annotated[str | None, Weights("path")] = None
    """A folder of finished samples that are listed in its `samples.jsonl`, as an alternative to `make`."""
    only_accepted: bool = False
    """Whether to use only samples that were accepted on the review page, instead of all but the rejected."""
    protocol: _Protocol = "original"
    """The way in which edits are resized for the judge.

    `original` resizes the edited image to its input. `area_512` resizes both to the area of 512x512 pixels.
    """
    limit: int | None = Field(default=None, ge=1)
    """The maximum number of samples per category, for a quick run. null uses all samples."""
    rewriter: Rewriter | None = None
    """A language model that rewrites the instructions before generation. null keeps them unchanged."""


class CanvasPromptSettings(_CanvasPrompts):
    """The settings of the job `prompts/<benchmark>` for an EditCanvas benchmark.

    Its input is `samples/<benchmark>`, unless `dataset` is set.
    """

    decisions: dict[str, Decision]


class EditCanvas(_Measured, _CanvasPrompts):
    """The paper's benchmark of editing and subject-driven generation, run on your own samples."""

    make: CanvasSamples | None = None
    """The settings for creating the samples from your images. With null, `dataset` is required."""
    scorer: Judge
    """The vision-language model that scores the images."""
    _decisions: dict[str, Decision] = PrivateAttr(default={})
    """The review decisions by sample id. They belong to a home, and are never stored with its recipe."""

    @model_validator(mode="after")
    def _has_samples(self) -> Self:
        if (self.make is None) == (self.dataset is None):
            raise ValueError(
                "the paper's samples are not published: give either `make` or your own `dataset`"
            )
        return self

    def _reviewed(self, decisions: dict[str, Decision]) -> Self:
        """Return a copy that carries only those review decisions that change which samples are used."""
        copy, decisive = self.model_copy(), ("accepted", "rejected") if self.only_accepted else ("rejected",)
        copy._decisions = {id_: one for id_, one in decisions.items() if one in decisive}
        return copy


class PluginScorer(Plugin):
    """A scorer from your own function, which takes lists of images and prompts, and returns their scores."""

    kind: Literal["plugin"] = "plugin"
    bounds: tuple[float, float] = (0.0, 1.0)
    """The lowest and the highest possible score. The confidence intervals depend on them."""

    @model_validator(mode="after")
    def _has_range(self) -> Self:
        if self.bounds[0] >= self.bounds[1]:
            raise ValueError("`bounds` needs the lowest score, then the highest")
        return self


class PluginBenchmark(_Measured, PluginScorer):
    """Your own benchmark: a scoring plug-in and its prompts. See docs/reference/extending.md."""

    prompts: list[Annotated[str, Field(pattern=r"\S")]] | None = Field(default=None, min_length=1)
    """The benchmark's prompts. With null, they come from the `prompts` method of the plug-in's target."""
    limit: int | None = Field(default=None, ge=1)
    """The maximum number of prompts per category, for a quick run. null uses all prompts."""
    rewriter: Rewriter | None = None
    """A language model that rewrites the prompts before images are generated. null keeps them unchanged."""


class PluginPromptSettings(Section):
    """The settings of the job `prompts/<benchmark>` for a user's plug-in benchmark."""

    kind: Literal["plugin"] = "plugin"
    plugin: Plugin
    prompts: list[str] | None
    limit: int | None
    rewriter: Rewriter | None


class LmmsEval(Section):
    """A benchmark of lmms-eval tasks. lmms-eval runs in its own environment, and queries our server."""

    kind: Literal["lmms_eval"]
    python: str = Field(pattern="^[/~]")
    """The full path of the Python interpreter of the environment in which lmms-eval is installed."""
    tasks: list[Annotated[str, Field(pattern=r"^\w[\w-]*$")]] = Field(
        default=["mmstar", "chartqa", "ocrbench", "mme", "mmbench_en_dev_static", "mmmu_val", "textvqa_val"],
        min_length=1,
    )
    """The names of the lmms-eval tasks to run. The default is the tasks of the paper's Table 13.

    The default MMBench task needs no judge. lmms-eval's other MMBench task guesses if it has no judge.
    """
    draws: bool = False
    """Whether the tasks expect images as answers, as `imgedit` and `gedit_bench` do."""
    include_path: Annotated[str | None, Weights("path")] = None
    """A folder with your own lmms-eval task files."""
    limit: int | None = Field(default=None, ge=2, multiple_of=2)
    """The maximum number of questions per task, or null for all. It is even, as MME's come in pairs."""
    stages: list[str] | None = None
    """The stages after which the benchmark runs. null means the stages of `evaluation`."""
    sampling: Sampling | None = None
    """The sampling settings for this benchmark. null means those of `evaluation`."""


Benchmarks = dict[
    Annotated[str, Field(pattern="^[a-z][a-z0-9_]*$")],
    Annotated[
        Benchmark | EditCanvas | LmmsEval | PluginBenchmark,
        Field(discriminator="kind"),
        BeforeValidator(_plugin_by_default),
    ],
]


class DrawSettings(Section):
    """The settings of the job `pictures/<stage>/<benchmark>`, which generates a benchmark's images.

    Its inputs are `prompts/<benchmark>`, `training/<stage>` and `tokenizer/decoder`.
    """

    level: FrameLevel
    text_tokenizer: Annotated[str, Weights("text")]
    sampling: Sampling
    samples: int | None = None
    think: bool = False
    refinement: Refinement | None = None
    """The diffusion decoder's settings, if it is used. The last `diffusion/<stage>` is then also an input."""


class ScoreSettings(Section):
    """The settings of the job `evaluation/<stage>/<benchmark>`, which scores a benchmark's images.

    Its inputs are the benchmark's prompts and images, all trainings so far, and the scores of earlier stages.
    """

    scorer: ScorerSettings | PluginScorer
    repository: Annotated[str | None, Weights("path")]
    min_scored: float


class LmmsSettings(Section):
    """The settings of the job `evaluation/<stage>/<benchmark>` for an lmms-eval benchmark.

    Its inputs are `tokenizer/decoder`, all trainings so far, and the scores of earlier stages.
    """

    benchmark: LmmsEval
    drawing: DrawSettings
