"""The recipe section `curation.edit` (paper 5.3), and the settings of each edit curation stage."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.ingest.sources.settings import EditTask, Source


class SyntheticEdits(Section):
    """The number and size of the synthetic edits to make. Their tasks approach `curation.edit.target`."""

    per_picture: float = Field(default=1.0, ge=0, le=12)
    """The number of edits to plan per curated image. With 1.5, half of the images get two edits."""
    max_side: int = Field(default=1024, ge=64)
    """The maximum side length in pixels. Larger images are downscaled before they are edited."""
    min_object: int = Field(default=48, ge=1)
    """The minimum length of a cut-out object's longer side, in pixels."""
    min_changed: float = Field(default=0.005, ge=0, le=1)
    """The minimum fraction of pixels that a synthetic edit must change visibly to be kept."""


class InContext(Section):
    """Few-shot editing documents (paper 6.5): example pairs of one task, then a query to edit likewise.

    These documents form the family `in_context`.
    """

    examples: int = Field(default=2, ge=1, le=8)
    """The number of example pairs before the query."""
    match: Literal["instruction", "task"] = "instruction"
    """The property that the examples must share with the query. `instruction`: both the task and the
    instruction, which the document leaves out so that only the examples say what to do. `task`: only the
    task, and each pair keeps its own instruction.
    """
    prompt: str = Field(
        default="Infer the transformation pattern from the preceding examples "
        "and apply it to the target image.",
        min_length=1,
    )
    """The text that follows the query image in place of its instruction, with `match: instruction`."""
    share: float = Field(default=1.0, gt=0, le=1)
    """The fraction of edits that become the query of a document. Each document stores all its images again.
    """
    queries: int = Field(default=64, ge=0, le=10_000)
    """The number of held-out queries to evaluate after each of `evaluation.stages`. 0 disables this."""


EditType = Literal["local", "global", "view", "text", "style"]

TASKS: dict[EditTask, EditType] = {
    "add": "local",
    "remove": "local",
    "replace": "local",
    "recolour": "local",
    "move": "local",
    "resize": "local",
    "background": "global",
    "lighting": "global",
    "zoom": "view",
    "viewpoint": "view",
    "text": "text",
    "style": "style",
}
"""The high-level type of each edit task, after the paper's Figure 15. Crops, pans and flips are `viewpoint`.
"""

TargetTask = EditTask | Literal["other"]


def even_target() -> dict[TargetTask, float]:
    """Return a target distribution that gives every edit task the same weight."""
    weights: dict[TargetTask, float] = dict.fromkeys(TASKS, 1.0)
    return weights


class EditLimits(Section):
    """The size limits above which an edit is rejected without being decoded."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Maximum file size of one image, in bytes."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Maximum width times height of one image, read from its header."""
    max_pictures: int = Field(default=8, ge=2)
    """Maximum number of images in an edit, including the result."""


class EditFilters(Section):
    """The thresholds for an edit's images and instruction. An edit beyond any of them is rejected."""

    min_characters: int = Field(default=3, ge=1)
    """Minimum number of letters in the normalised instruction, counted as in captions."""
    max_characters: int = Field(default=2000, ge=1)
    """Maximum number of characters in the instruction."""
    min_side: int = Field(default=64, ge=1)
    """Minimum length of every image's shorter side, in pixels."""
    max_aspect_difference: float = Field(default=0.01, ge=0)
    """Maximum relative difference between the aspect ratios before and after the edit."""
    max_size_difference: float | None = Field(default=0.0, ge=0)
    """Maximum relative change of width or height in the edit. Null: only the aspect ratio is checked."""
    min_changed: float = Field(default=0.0002, ge=0, le=1)
    """Minimum fraction of pixels that must change visibly. Below it, an edit is rejected as unchanged. A
    gentle change of the whole image counts as all pixels, and the noise of compression does not count.
    """


class EditCuration(Section):
    """Curation and synthesis of image editing data."""

    limits: EditLimits = EditLimits()
    filters: EditFilters = EditFilters()
    scores: Annotated[Scores, scores_of("edit")] = Field(default={})
    """Further named scores for the source's edits, built in or plug-ins (docs/reference/extending.md)."""
    judge: Literal["measured", "vlm"] = "measured"
    """The method that judges whether an edit follows its instruction. `measured`: no model is used; edits of
    synthetic scenes are checked against their ground truth, and other edits by whether their change suits
    their task. `vlm`: the model in the section `vlm`.
    """
    tasks: Literal["words", "vlm"] = "words"
    """The method that classifies an edit's task if the source gives none. `words`: keywords in the
    instruction. `vlm`: the model in the section `vlm`.
    """
    max_changed: float = Field(default=0.9, ge=0, le=1)
    """The maximum fraction of pixels that a local edit may change visibly before it counts as bad. It applies
    only with `judge: measured`, to edits without ground truth. With 1, a result may also be another image,
    or be framed differently, whatever its task.
    """
    min_score: int = Field(default=7, ge=0, le=10)
    """The lowest judge's score, from 0 to 10, of a good edit. An edit is also bad if the judge says that it
    does not follow its instruction.
    """
    max_bad: float = Field(default=0.05, ge=0, le=1)
    """The maximum fraction of bad edits in a subset. A subset above it is rejected as a whole."""
    min_judged: int = Field(default=20, ge=1)
    """The minimum number of edits that a subset needs before it can be rejected as a whole. The fraction of
    bad edits in a smaller subset is too noisy.
    """
    target: dict[TargetTask, float] = Field(default_factory=even_target)
    """The weight of each task in the mix. A task that is not listed has weight 0, and `other` stands for
    edits whose task is unknown. The default is an equal weight per task: the paper's Figure 15 shows a
    distribution that is "significantly more balanced" than public data, but gives no numbers.
    """
    met: float = Field(default=0.5, ge=0, le=1)
    """How strictly the mix of edits must follow the task weights in `target`, from 0 to 1.

    The mix is made as large as possible while the tasks that fill their quotas still have this fraction of
    the total weight of the tasks present. The other tasks fall short, and keep all their edits. With 1, every
    task gets its share, and the scarcest task limits the size of the mix. With 0, all edits are kept.
    """
    synthetic: SyntheticEdits | None = None
    """The settings for making synthetic edits from curated images. Null: none are made."""
    in_context: InContext | None = None
    """The settings for making few-shot documents (example pairs and a query) from the edits. Null: none."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        weights = self.target.values()
        if min(weights, default=0) < 0 or not any(weights):
            raise ValueError("target needs non-negative weights, at least one of them above 0")
        return self


class EditScoreSettings(Section):
    """The settings of the stage edit/scored, which measures every edit in one drop of raw/edit."""

    source: Source
    limits: EditLimits


class EditMatchSettings(Section):
    """The settings of the stage edit/size_matched, which filters the edits in one drop of edit/scored."""

    filters: EditFilters
    scores: dict[str, Bounds] = Field(default={})


class EditJudgeSettings(Section):
    """The settings of the stage edit/judged, which classifies and rates one drop of edit/size_matched."""

    source: Source
    judge: VlmSettings
    """The model that judges the edits. Its kind is `source` if they are judged by measurements."""
    tasks: VlmSettings
    """The model that classifies the tasks. Its kind is `source` if keywords of the instruction decide."""


class EditSubsetSettings(Section):
    """The settings of the stage edit/subsets, which finds the bad subsets in all drops of edit/judged."""

    min_score: int
    max_changed: float | None
    """The maximum fraction of pixels that a local edit may change, or None if a model judges the edits."""
    max_bad: float
    min_judged: int


class EditAuditSettings(CheckingTexts, Blurring, Redacting):
    """The settings of the stage edit/audited, which rejects bad edits and writes the documents.

    The inputs are one drop of edit/judged and edit/scored, and edit/subsets.
    """

    source: Source
    min_score: int
    max_changed: float | None
    """The maximum fraction of pixels that a local edit may change, or None if a model judges the edits."""


class EditMixSettings(Section):
    """The settings of the stage edit/mixed, which balances the tasks of all edits.

    The inputs are all drops of edit/audited and edit/synthetic, where these exist.
    """

    target: dict[str, float]
    met: float


class SyntheticSettings(Section):
    """The settings of the stage edit/synthetic, which makes edits from one drop of t2i/captioned."""

    synthetic: SyntheticEdits
    target: dict[str, float]
    """The weight of each task, which the tasks of the synthetic edits approach."""
    max_pixels: int
    """The maximum width times height of an image that is decoded."""
