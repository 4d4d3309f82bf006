"""Text-to-image curation: its section of the recipe, and the settings of each stage."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights, _is_empty, is_none
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates, Embedding, Filters, Topics
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, PerRecord, Scores, scores_of
from nextscale.jobs.sources.settings import Source
from nextscale.jobs.vlm.settings import VlmSettings


class Selection(Section):
    """Aesthetic filtering and semantic deduplication. The defaults keep everything."""

    min_aesthetic: float | None = None
    """Minimum aesthetic score, on the scale of `embedding.aesthetic`."""
    min_similarity: Annotated[float, Field(gt=0, le=1)] | Literal["auto"] | None = None
    """Cosine similarity of embeddings from which two images are duplicates; one per drop is kept. `auto`: the
    encoder's own threshold; null: no semantic deduplication."""


class Balance(Section):
    """Resampling to a flatter topic distribution: a cap for every topic, or quotas."""

    max_share: float = Field(default=1.0, gt=0, le=1)
    """Maximum share of any topic in the balanced set; 1 keeps everything."""
    target: Literal["even"] | dict[str, float] | None = None
    """Quotas instead of the cap: a weight for each topic, or `even` for equal weights of all topics found. A
    topic without a weight keeps nothing. No image is repeated, so a topic with too few keeps all it has."""
    total: int | None = Field(default=None, ge=1)
    """For `target`: images per drop, split into quotas. By default as many as possible without any non-empty
    topic falling short."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        weights = self.target if isinstance(self.target, dict) else {"": 1.0}
        if min(weights.values(), default=0) < 0 or not sum(weights.values()) > 0:
            raise ValueError("target needs non-negative weights, at least one of them above 0")
        if self.target is not None and self.max_share < 1:
            raise ValueError("max_share and target are mutually exclusive; remove one of them")
        if self.target is None and self.total is not None:
            raise ValueError("total requires target, which is not set")
        return self


_MAIN_SUBJECT_NAMES = (
    "crop_left",
    "crop_top",
    "crop_side",
    "subject_prominence",
    "subject_typicality",
    "atypical",
)
"""The columns and the rejection reason of `main_subject`. Only recipes with that section reserve them."""


class MainSubject(Section):
    """Cropping to the main subject, and keeping the typical photos of each class; both help small models."""

    encoder: Annotated[str, Weights()] = "facebook/dinov2-small"
    """A DINOv2, by folder or hub name. Its attention finds the subject, and its embedding compares photos."""
    crop: bool = True
    """Crop each photo to a square around its subject. A photo without a clear subject stays whole."""
    min_side: int = Field(default=112, ge=1)
    """The smallest side of a crop, in the photo's own pixels. Keep it near the size that you train at."""
    max_images: int | None = Field(default=None, ge=1)
    """How many photos of a drop to keep, split evenly among its folders; the least typical are rejected. A
    folder with too few keeps all that it has. null: all."""


class T2ICuration(Section):
    """Curation of text-to-image data."""

    filters: Filters = Filters()
    scores: Annotated[Scores, scores_of("t2i")] = Field(default={}, exclude_if=_is_empty)
    """Further scores to store and filter by, by name: built-in ones or plug-ins (docs/extending.md)."""
    duplicates: Duplicates = Duplicates()
    across_drops: bool = True
    """Also deduplicate against earlier drops, which must then be finished first."""
    similar_across_drops: bool = False
    """Also use embeddings across drops, with the threshold `selection.min_similarity`."""
    embedding: Embedding | None = None
    """Image embeddings and aesthetic scores; null: none, unless `topics.by` is `picture`."""
    selection: Selection = Selection()
    main_subject: MainSubject | None = Field(default=None, exclude_if=is_none)
    """Crop photos to their subject, and keep the typical ones (docs/photos.md); null: neither."""
    topics: Topics = Topics()
    balance: Balance = Balance()
    captions: Captions = Captions()
    captioner: PerRecord | None = Field(default=None, exclude_if=is_none)
    """A plug-in that writes the captions; null: see `captions.by`."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.selection != Selection() and self.embedded is None:
            raise ValueError("selection needs embeddings; add `embedding: {}`")
        if self.similar_across_drops and not self.across_drops:
            raise ValueError("similar_across_drops needs `across_drops: true`")
        if self.similar_across_drops and self.selection.min_similarity is None:
            raise ValueError(
                "similar_across_drops needs a threshold; add `selection: {min_similarity: auto}`"
            )
        if self.captioner and self.captions.by == "vlm":
            raise ValueError("captioner and `captions.by: vlm` are mutually exclusive; remove one of them")
        if self.main_subject and (taken := [name for name in _MAIN_SUBJECT_NAMES if name in self.scores]):
            raise ValueError(f"main_subject uses the name {taken[0]!r}; give the score another name")
        target = self.balance.target
        topics = sorted({*self.topics.taxonomy, self.topics.other})
        if isinstance(target, dict) and (unknown := sorted(target.keys() - set(topics))):
            words = ", ".join(map(repr, unknown))
            raise ValueError(f"balance.target names {words}, the topics are: {', '.join(map(repr, topics))}")
        return self

    @property
    def embedded(self) -> Embedding | None:
        """How pictures are embedded, or None if nothing needs it."""
        by_picture = self.topics.by == "picture"
        return self.embedding or (Embedding() if by_picture else None)


class FilterSettings(Section):
    """t2i/filtered, input t2i/scored."""

    filters: Filters
    duplicates: Duplicates
    scores: dict[str, Bounds] = Field(default={}, exclude_if=_is_empty)
    captions: Captions | None = None
    """What makes a caption usable: of several copies, one with a usable caption is kept. None if a model
    writes the captions."""


class SelectSettings(Section):
    """t2i/selected, inputs t2i/filtered, t2i/embedded and t2i/scored (thumbnails)."""

    selection: Selection
    captions: Captions | None = None
    """As in t2i/filtered."""


class LocateSettings(Section):
    """t2i/located, input t2i/scored."""

    source: Source
    max_pixels: int
    encoder: Annotated[str, Weights()]
    min_side: int


class TypicalSettings(Section):
    """t2i/typical, inputs t2i/selected or t2i/filtered, t2i/located and t2i/scored (thumbnails)."""

    crop: bool
    max_images: int | None


class TopicSettings(Section):
    """t2i/topics, input the last of t2i/filtered, selected and typical; by image also t2i/embedded and,
    if it is trained, tokenizer/semantic for the words."""

    topics: Topics
    order: list[str]
    """The topics in the order of the recipe: the first match wins, and comparing mappings ignores their
    order."""
    embedding: Embedding | None = None
    """For topics by image: how their words are embedded."""
    pretrained: Annotated[str | None, Weights()] = None
    """The semantic encoder, if none is trained."""


class BalanceSettings(Section):
    """t2i/balanced, input t2i/topics."""

    balance: Balance


class DeduplicateSettings(Section):
    """t2i/deduplicated, inputs t2i/balanced, t2i/scored and its own outputs for earlier drops."""

    duplicates: Duplicates
    captions: Captions | None = None
    """As in t2i/filtered."""
    min_similarity: float | Literal["auto"] | None = None
    """As in t2i/selected, with the further input t2i/embedded; None compares no embeddings."""


class CaptionSettings(Blurring, Redacting):
    """t2i/captioned, input t2i/deduplicated and, with a captioner, t2i/described: publishes the documents."""

    source: Source
    captions: Captions
    vlm: VlmSettings | None = Field(default=None)
    """The model that writes the captions, if the source's are not used."""
    crops: MainSubject | None = Field(default=None, exclude_if=is_none)
    """The settings that chose the rows' crops, if there are any. Earlier outputs with other crops differ in
    them, so their images are not reused."""
