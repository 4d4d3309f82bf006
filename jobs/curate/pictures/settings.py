"""Sections of the recipe that several picture families share, and the settings of shared stages."""

from __future__ import annotations

from typing import Annotated, Final, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights, is_none
from nextscale.jobs.sources.settings import Source

AUTO: Final = "auto"
"""In place of a threshold on cosines: the one that suits the encoder."""


class Filters(Section):
    """Thresholds of the heuristic image quality filters. An image beyond any of them is rejected."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Maximum file size, checked before decoding."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Maximum width times height, checked from the header before decoding."""
    min_side: int = Field(default=64, ge=1)
    """Minimum length of the shorter side, in pixels."""
    max_aspect: float = Field(default=4.0, ge=1)
    """Maximum aspect ratio, longer side over shorter. The paper's schedules cover 1:4 to 4:1."""
    min_entropy: float = Field(default=1.0, ge=0)
    """Minimum entropy of the luminance histogram, in bits; rejects near-solid images."""
    min_sharpness: float = Field(default=5.0, ge=0)
    """Minimum variance of the Laplacian of the luminance at 256 pixels; rejects blurred images."""
    max_border: float = Field(default=0.4, ge=0, le=1)
    """Maximum share of the area in a uniform border around a rectangular image or a mere speck. The plain
    background of an object is no border."""
    max_frame: float = Field(default=0.05, ge=0, le=1)
    """Maximum share of the area in single-colour bands along the sides, with or without text: letterboxes,
    caption bars and watermark strips. Set it to 1 for drawings on a plain background, where a large square
    looks like a framed image."""


class Duplicates(Section):
    """Thresholds of near-duplicate detection by perceptual hash."""

    max_distance: int = Field(default=2, ge=0, le=16)
    """Maximum Hamming distance between the 64-bit perceptual hashes of duplicates; colours must match too."""
    max_colour_difference: float = Field(default=8.0, ge=0)
    """Maximum difference of duplicates in brightness or tint, in any of 8x8 cells, from 0 to 255."""


class SemanticEmbedder(Section):
    """The project's own semantic encoder: trained, or the one that `tokenizer.semantic.pretrained` names."""

    kind: Literal["semantic"] = "semantic"


class OpenClipEmbedder(Section):
    """A published model, loaded with open_clip."""

    kind: Literal["open_clip"] = "open_clip"
    model: Annotated[str, Weights()] = Field(
        default="hf-hub:timm/ViT-SO400M-16-SigLIP2-384", pattern="^(hf-hub|local-dir):."
    )
    """`hf-hub:owner/name`, or `local-dir:` and a folder that contains such a model."""


class TransformersEmbedder(Section):
    """A published SigLIP, SigLIP 2, CLIP or DINOv2, for curation alone. DINOv2 embeds no text."""

    kind: Literal["transformers"] = "transformers"
    model: Annotated[str, Weights()]
    """A folder or hub name."""
    precision: Literal["full", "int8"] = "full"
    """`int8`: 8-bit matrix products on x86 CPUs, which are faster and slightly less exact. GPUs ignore it."""


AnyEmbedder = Annotated[
    SemanticEmbedder | OpenClipEmbedder | TransformersEmbedder, Field(discriminator="kind")
]


class MeasuredAesthetic(Section):
    """A heuristic score from 0 to 10, of colourfulness, contrast and sharpness. It needs no download, ignores
    composition and subject, and is not comparable with the scores of a trained predictor."""

    kind: Literal["measures"] = "measures"


class LaionAesthetic(Section):
    """LAION's improved aesthetic predictor: human ratings from 1 to 10, predicted from CLIP embeddings."""

    kind: Literal["laion"] = "laion"
    weights: Annotated[str, Weights("path")]
    """A `.safetensors` or `.pth` file in LAION's layout, `layers.0.weight` and so on, or
    `hf-hub:owner/name/file`. Nothing is unpickled."""
    clip: Annotated[str, Weights()] = Field(
        default="hf-hub:timm/vit_large_patch14_clip_224.openai", pattern="^(hf-hub|local-dir):."
    )
    """The CLIP model that the predictor was trained on, as an open_clip name."""


class Embedding(Section):
    """Image embeddings and aesthetic scores."""

    encoder: AnyEmbedder = SemanticEmbedder()
    """The image encoder, for semantic deduplication and zero-shot topics."""
    aesthetic: Annotated[MeasuredAesthetic | LaionAesthetic, Field(discriminator="kind")] = (
        MeasuredAesthetic()
    )
    """The aesthetic scorer."""


class Topics(Section):
    """Topics and the words that identify them, in a caption or in what an image shows."""

    taxonomy: dict[str, list[str] | dict[str, list[str]]] = Field(default_factory=dict)
    """The words of each topic, or its subtopics with their words (paper, Figure 14):
    `{food: [apple, bread], animals: {pets: [cat, dog], birds: [owl]}}`. Quotas and stages select by topic."""
    other: str = "other"
    """Name of the topic for images that match none."""
    by: Literal["caption", "picture"] = "caption"
    """`caption`: the first topic with a keyword in the caption. `picture`: zero-shot classification of the
    image's embedding."""
    prompt: str = "{}"
    """For `by: picture`: the prompt template of each keyword, such as `a photo of a {}`."""
    min_probability: float = Field(default=0.0, ge=0, le=1)
    """For `by: picture`: if the best topic's probability (softmax over topics) is lower, the topic is
    `other`."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if "{}" not in self.prompt:
            raise ValueError(f"prompt {self.prompt!r} has no {{}} for the word")
        return self

    @property
    def _leaves(self) -> dict[tuple[str, str | None], list[str]]:
        """The words by topic and subtopic, in the recipe's order; the subtopic is None if there are none."""
        leaves: dict[tuple[str, str | None], list[str]] = {}
        for topic, below in self.taxonomy.items():
            named = below.items() if isinstance(below, dict) else [(None, below)]
            leaves |= {(topic, subtopic): words for subtopic, words in named}
        return leaves

    @property
    def _has_subtopics(self) -> bool:
        return any(subtopic is not None for _, subtopic in self._leaves)

    @property
    def _order(self) -> list[str]:
        """The names of the leaves, such as `food` and `animals/pets`."""
        return ["/".join(name for name in leaf if name is not None) for leaf in self._leaves]


class Captions(Section):
    """Where captions come from, and their limits."""

    by: Literal["source", "vlm"] = "source"
    """`source`: keep the source's captions. `vlm`: recaption with the section `vlm`, from the image and the
    source's caption."""
    min_characters: int = Field(default=3, ge=1)
    """Minimum caption length in letters; a character for a syllable or a word, as in Chinese, counts as
    three."""
    max_characters: int = Field(default=2000, ge=1)
    """Maximum caption length in characters."""
    fallback: str | None = Field(default=None, min_length=1, exclude_if=is_none)
    """The caption of images that have none and get none from a model, such as `a photo of Rex`. `{folder}`
    stands for the name of an image's subfolder. Null: they are rejected."""
    template: str | None = Field(default=None, min_length=1, exclude_if=is_none)
    """Rewrites every caption: `sks, {caption}` adds a trigger word, and a text without `{caption}` is the one
    caption of all images."""


class ScoreSettings(Section):
    """t2i/scored and subject/scored, input the listing of the records. It has no thresholds, so changing one
    measures nothing again."""

    source: Source
    max_bytes: int
    """Encoded size, and width times height: limits on what is decoded at all."""
    max_pixels: int


class EmbedSettings(Section):
    """t2i/embedded and subject/embedded, inputs t2i/scored or subject/scored and, if that encoder is trained,
    tokenizer/semantic."""

    source: Source
    max_pixels: int
    """As in `ScoreSettings`."""
    embedding: Embedding
    pretrained: Annotated[str | None, Weights()] = None
    """The semantic encoder, if none is trained."""
