"""The recipe section `curation.t2i`, and the settings of each text-to-image curation stage."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates, Embedding, Filters, Topics
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, PerRecord, Scores, scores_of
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.ingest.sources.settings import Source


class Selection(Section):
    """Aesthetic filtering and semantic deduplication. The defaults keep everything."""

    min_aesthetic: float | None = None
    """The minimum aesthetic score of a kept image, on the scale of the scorer in `embedding.aesthetic`."""
    min_similarity: Annotated[float, Field(gt=0, le=1)] | Literal["auto"] | None = None
    """The cosine similarity of embeddings at or above which two images of a drop are duplicates, of which one
    is kept. `auto`: the default threshold for the encoder. Null: no semantic deduplication.
    """


class Balance(Section):
    """Downsampling to a flatter topic distribution, with either a cap for every topic or quotas."""

    max_share: float = Field(default=1.0, gt=0, le=1)
    """The maximum fraction of the balanced set that any one topic may make up. 1 keeps everything."""
    target: Literal["even"] | dict[str, float] | None = None
    """The target distribution, which sets quotas instead of a cap: a weight for each topic, or `even` for
    equal weights of all topics found. A topic without a weight keeps nothing. No image is repeated, so a
    topic with too few images keeps them all.
    """
    total: int | None = Field(default=None, ge=1)
    """The number of images per drop that `target` splits into quotas. The default is the largest number at
    which no non-empty topic falls short.
    """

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
    """Cropping photos to their main subject, and keeping each class's typical photos.

    Both help small models.
    """

    encoder: Annotated[str, Weights()] = "facebook/dinov2-small"
    """The DINOv2 model, by folder or hub name. Its attention finds the subject, and its embedding compares
    photos.
    """
    crop: bool = True
    """Whether to crop each photo to a square around its subject. A photo without a clear subject stays whole.
    """
    min_side: int = Field(default=112, ge=1)
    """The minimum side of a crop, in pixels of the original photo. Keep it near your training resolution."""
    max_images: int | None = Field(default=None, ge=1)
    """The number of photos to keep per drop, split evenly among the drop's classes. The least typical photos
    are rejected, and a class with too few keeps them all. Null: all photos are kept.
    """
    shortlist: float | None = Field(default=None, ge=1)
    """The size of a shortlist, as a multiple of `max_images`. All photos are first ranked at 84x84 pixels,
    and only the shortlist is measured in full. Null: all photos are measured in full.
    """
    crop_captioned: bool = False
    """Whether to crop photos that have their own caption too, although a crop can remove what it names."""


class T2ICuration(Section):
    """The filtering, deduplication, balancing and captioning of text-to-image data."""

    filters: Filters = Filters()
    scores: Annotated[Scores, scores_of("t2i")] = Field(default={})
    """Further named scores to store and filter by, built in or plug-ins (docs/reference/extending.md)."""
    duplicates: Duplicates = Duplicates()
    altered_copies: Literal["within_drops", "across_drops"] | None = "across_drops"
    """Where to search for mirrored, cropped and framed copies, which takes a few milliseconds per image.
    `within_drops`: in each drop. `across_drops`: also among the latest 65,536 images of earlier drops. Null:
    such copies are kept.
    """
    across_drops: bool = True
    """Whether to also remove duplicates of images in earlier drops, which must then be finished first."""
    similar_across_drops: bool = False
    """Whether to also remove semantic duplicates across drops, with the threshold `selection.min_similarity`.
    """
    embedding: Embedding | None = None
    """The models for image embeddings and aesthetic scores. Null: none are computed, unless `topics.by` is
    `picture`.
    """
    selection: Selection = Selection()
    main_subject: MainSubject | None = None
    """The cropping of photos to their subject, and the selection of typical photos
    (docs/reference/curation.md#stages). Null: neither is done.
    """
    topics: Topics = Topics()
    balance: Balance = Balance()
    captions: Captions = Captions()
    captioner: PerRecord | None = None
    """A plug-in that writes the captions. Null: `captions.by` decides where the captions come from."""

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
        """The embedding settings in effect, or None if no stage needs embeddings."""
        by_picture = self.topics.by == "picture"
        return self.embedding or (Embedding() if by_picture else None)


class FilterSettings(Section):
    """The settings of the stage t2i/filtered, which filters and deduplicates the images of t2i/scored."""

    filters: Filters
    duplicates: Duplicates
    scores: dict[str, Bounds] = Field(default={})
    captions: Captions | None = None
    """The requirements for a usable caption, or None if a model writes the captions.

    Among several copies of an image, a copy with a usable caption is preferred.
    """
    altered_copies: Literal[True] | None = None
    """Whether to reject mirrored, cropped and framed copies too.

    Off is None, not False, because False would enter the data cards of existing homes and make them stale.
    """


class SelectSettings(Section):
    """The settings of the stage t2i/selected, which filters by aesthetic score and embedding similarity.

    The inputs are t2i/filtered, t2i/embedded, and t2i/scored for the thumbnails.
    """

    selection: Selection
    captions: Captions | None = None
    """The requirements for a usable caption, which decide the duplicate to keep, as in t2i/filtered."""


class LocateSettings(Section):
    """The settings of the stage t2i/located, which finds the main subject in each image of t2i/scored."""

    source: Source
    max_pixels: int
    encoder: Annotated[str, Weights()]
    min_side: int
    coarse: bool | None = None
    """Whether to measure small copies of the images, as the stage t2i/surveyed does."""


class TypicalSettings(Section):
    """The settings of the stage t2i/typical, which chooses crops and keeps the most typical photos.

    The inputs are the preceding stage, t2i/located, and t2i/scored for the thumbnails. t2i/shortlisted has
    the same settings, and reads t2i/surveyed in place of t2i/located.
    """

    crop: bool
    max_images: int | None
    crop_captioned: bool = False


class TopicSettings(Section):
    """The settings of the stage t2i/topics, which assigns a topic to each image.

    The input is the last of t2i/filtered, t2i/selected and t2i/typical that the recipe has. Zero-shot topics
    also need t2i/embedded and, if the project trains that encoder, tokenizer/semantic to embed the keywords.
    """

    topics: Topics
    order: list[str]
    """The topic names in the recipe's order.

    The order matters because the first match wins. It is stored separately because comparing mappings ignores
    their order.
    """
    embedding: Embedding | None = None
    """The embedding settings, whose encoder embeds the topics' keywords for zero-shot classification."""
    pretrained: Annotated[str | None, Weights()] = None
    """The name of the pretrained semantic encoder, if the project does not train its own."""


class BalanceSettings(Section):
    """The settings of the stage t2i/balanced, which applies topic quotas to the images of t2i/topics."""

    balance: Balance


class DeduplicateSettings(Section):
    """The settings of the stage t2i/deduplicated, which rejects copies of images in earlier drops.

    The inputs are t2i/balanced, t2i/scored, and this stage's own outputs for the earlier drops.
    """

    duplicates: Duplicates
    captions: Captions | None = None
    """The requirements for a usable caption. An image without one never displaces a later drop's copy."""
    min_similarity: float | Literal["auto"] | None = None
    """The cosine threshold for semantic duplicates, which needs the input t2i/embedded. None disables it."""
    altered_copies: Literal[True] | None = None
    """Whether to reject mirrored, cropped and framed copies too, and to store thumbnails for later drops."""


class CaptionSettings(CheckingTexts, Blurring, Redacting):
    """The settings of the stage t2i/captioned, which captions the images and writes the documents.

    The inputs are t2i/deduplicated and, if the recipe has a captioner, t2i/described.
    """

    source: Source
    captions: Captions
    vlm: VlmSettings | None = Field(default=None)
    """The vision-language model that writes captions, or None if no such model is used."""
    crops: MainSubject | None = None
    """The settings that chose the images' crops, if any.

    They are included so that images are not reused from an earlier output with different crops.
    """
