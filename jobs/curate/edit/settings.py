"""Edit curation (paper 5.3): its sections of the recipe, and the settings of each stage."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, _is_empty, is_none
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.sources.settings import EditTask, Source
from nextscale.jobs.vlm.settings import VlmSettings


class SyntheticEdits(Section):
    """Which synthetic edits to make, and how many. Their mix of tasks approaches `curation.edit.target`."""

    per_picture: float = Field(default=1.0, ge=0, le=12)
    """Edits planned per curated image; with a fraction, that share of the images gets one more."""
    max_side: int = Field(default=1024, ge=64)
    """Larger images are downscaled to this many pixels per side before they are edited."""
    min_object: int = Field(default=48, ge=1)
    """Minimum longer side of a cut-out object, in pixels."""
    min_changed: float = Field(default=0.005, ge=0, le=1)
    """Share of visibly changed pixels below which an edit counts as unchanged."""


class InContext(Section):
    """Documents for in-context learning (paper 6.5): example pairs of one task, then a query to edit alike.
    They are the family `in_context`."""

    examples: int = Field(default=2, ge=1, le=8)
    """Example pairs before the query."""
    match: Literal["instruction", "task"] = "instruction"
    """What the examples share with the query. `instruction`: its task and its instruction, which the document
    leaves out, so that only the examples say what to do. `task`: only that; each keeps its instruction."""
    prompt: str = Field(
        default="Infer the transformation pattern from the preceding examples "
        "and apply it to the target image.",
        min_length=1,
    )
    """The text after the query, with `match: instruction`."""
    share: float = Field(default=1.0, gt=0, le=1)
    """Share of the edits that become a query. Each document stores all its images again."""
    queries: int = Field(default=64, ge=0, le=10_000)
    """How many held-out queries are evaluated after each of `evaluation.stages`; 0 evaluates nothing."""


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
"""Tasks and their high-level types, after Figure 15. Crops, pans and flips are `viewpoint`."""

TargetTask = EditTask | Literal["other"]


def even_target() -> dict[TargetTask, float]:
    """The same weight for every task."""
    weights: dict[TargetTask, float] = dict.fromkeys(TASKS, 1.0)
    return weights


class EditLimits(Section):
    """Limits above which an edit is not decoded."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Maximum file size of one image."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Maximum width times height of one image, from the header."""
    max_pictures: int = Field(default=8, ge=2)
    """Maximum number of images in an edit, including the result."""


class EditFilters(Section):
    """Thresholds for images and instructions. An edit with a measure beyond one of them is rejected."""

    min_characters: int = Field(default=3, ge=1)
    """Minimum letters in the normalised instruction, counted as in captions."""
    max_characters: int = Field(default=2000, ge=1)
    """Maximum characters in the instruction."""
    min_side: int = Field(default=64, ge=1)
    """Minimum shorter side of every image, in pixels."""
    max_aspect_difference: float = Field(default=0.01, ge=0)
    """Largest relative difference between the aspect ratios before and after the edit."""
    max_size_difference: float | None = Field(default=0.0, ge=0)
    """Largest relative difference between the sides before and after; null checks only the aspect ratio."""
    min_changed: float = Field(default=0.0002, ge=0, le=1)
    """Share of visibly changed pixels below which an edit counts as unchanged."""


class EditCuration(Section):
    """Curation and synthesis of image editing data."""

    limits: EditLimits = EditLimits()
    filters: EditFilters = EditFilters()
    scores: Annotated[Scores, scores_of("edit")] = Field(default={}, exclude_if=_is_empty)
    """Further scores of the source's edits, by name: built-in ones or plug-ins (docs/extending.md)."""
    judge: Literal["measured", "vlm"] = "measured"
    """What judges whether an edit follows its instruction. `measured`: no model; edits of synthetic scenes
    are checked against their ground truth, and other local edits against `max_changed`. `vlm`: the model in
    `vlm`."""
    tasks: Literal["words", "vlm"] = "words"
    """What classifies an edit's task if its source does not: keywords of the instruction, or the model in
    `vlm`."""
    max_changed: float = Field(default=0.9, ge=0, le=1)
    """With `judge: measured`, a local edit without ground truth is bad if a larger share of its pixels
    changed visibly."""
    min_score: int = Field(default=7, ge=0, le=10)
    """An edit is bad if its score is lower, or if the judge says that it does not follow its instruction."""
    max_bad: float = Field(default=0.05, ge=0, le=1)
    """A subset with a larger share of bad edits is rejected as a whole."""
    min_judged: int = Field(default=20, ge=1)
    """A subset with fewer edits is never rejected as a whole: its share of bad edits says too little."""
    target: dict[TargetTask, float] = Field(default_factory=even_target)
    """Weight of each task in the mix; a task that is not named has none. The default is an even share per
    task: Figure 15 shows a distribution that is "significantly more balanced" than public data, but gives no
    numbers. `other` stands for edits whose task is unknown."""
    met: float = Field(default=0.5, ge=0, le=1)
    """Share of the target, by weight of the tasks present, to meet in full. The remaining tasks may have
    fewer edits than their weight asks for, and keep all of them. With 1, every task gets its share and the
    scarcest one limits the size of the mix; with 0, all edits are kept."""
    synthetic: SyntheticEdits | None = None
    """Synthetic edits of curated images; null: none."""
    in_context: InContext | None = Field(default=None, exclude_if=is_none)
    """Documents of example pairs and a query, made from the edits; null makes none."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        weights = self.target.values()
        if min(weights, default=0) < 0 or not any(weights):
            raise ValueError("target needs non-negative weights, at least one of them above 0")
        return self


class EditScoreSettings(Section):
    """edit/scored, input raw/edit (one drop): every pair measured, without thresholds."""

    source: Source
    limits: EditLimits


class EditMatchSettings(Section):
    """edit/size_matched, input edit/scored (one drop)."""

    filters: EditFilters
    scores: dict[str, Bounds] = Field(default={}, exclude_if=_is_empty)


class EditJudgeSettings(Section):
    """edit/judged, input edit/size_matched (one drop): verdicts and tasks."""

    source: Source
    judge: VlmSettings
    """`source` if the verdict is measured."""
    tasks: VlmSettings
    """`source` if the task comes from words of the instruction."""


class EditSubsetSettings(Section):
    """edit/subsets, input edit/judged (all drops): which subsets to reject."""

    min_score: int
    max_changed: float | None
    """None if a model judges."""
    max_bad: float
    min_judged: int


class EditAuditSettings(Blurring, Redacting):
    """edit/audited, inputs edit/judged, edit/scored (one drop) and edit/subsets: publishes documents."""

    source: Source
    min_score: int
    max_changed: float | None
    """None if a model judges."""


class EditMixSettings(Section):
    """edit/mixed, inputs edit/audited and edit/synthetic (all drops), if they exist."""

    target: dict[str, float]
    met: float


class SyntheticSettings(Section):
    """edit/synthetic, input t2i/captioned (one drop)."""

    synthetic: SyntheticEdits
    target: dict[str, float]
    """Weight of each task; the tasks of the edits made approach these weights."""
    max_pixels: int
    """Width times height above which an image is not decoded."""
