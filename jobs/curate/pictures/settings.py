"""The recipe sections that several image families share, and the settings of their shared stages."""

from __future__ import annotations

from typing import Annotated, Final, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.ingest.sources.settings import Source

AUTO: Final = "auto"
"""The word that a recipe gives instead of a cosine similarity threshold, to get the encoder's default."""


class Filters(Section):
    """Thresholds of the heuristic image quality filters. An image beyond any of them is rejected."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Maximum size of an image file in bytes, checked before decoding."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Maximum width times height of an image, checked from its header before decoding."""
    min_side: int = Field(default=64, ge=1)
    """Minimum length of the shorter side, in pixels."""
    max_aspect: float = Field(default=4.0, ge=1)
    """Maximum aspect ratio, longer side over shorter. The paper's schedules cover 1:4 to 4:1."""
    min_entropy: float = Field(default=1.0, ge=0)
    """Minimum entropy of the luminance histogram, in bits; rejects near-solid images."""
    min_sharpness: float = Field(default=5.0, ge=0)
    """Minimum variance of the Laplacian of the luminance at 256 pixels; rejects blurred images."""
    max_border: float = Field(default=0.4, ge=0, le=1)
    """Maximum fraction of the area in a uniform border around a rectangular image or a mere speck. The plain
    background of an object does not count as a border.
    """
    max_frame: float = Field(default=0.05, ge=0, le=1)
    """Maximum fraction of the area in single-colour bands along the sides, with or without text: letterboxes,
    caption bars and watermark strips. Set it to 1 for drawings on a plain background, where a large square
    looks like a framed image.
    """


class Duplicates(Section):
    """Thresholds of near-duplicate detection by perceptual hash."""

    max_distance: int = Field(default=2, ge=0, le=16)
    """Maximum Hamming distance between the 64-bit perceptual hashes of duplicates; colours must match too."""
    max_colour_difference: float = Field(default=8.0, ge=0)
    """Maximum difference in brightness or tint (0 to 255) between duplicates, in any cell of an 8x8 grid."""


class SemanticEmbedder(Section):
    """Embeds images with the project's semantic encoder, trained or from `tokenizer.semantic.pretrained`."""

    kind: Literal["semantic"] = "semantic"


class OpenClipEmbedder(Section):
    """Embeds images with a pretrained model that is loaded with open_clip."""

    kind: Literal["open_clip"] = "open_clip"
    model: Annotated[str, Weights()] = Field(
        default="hf-hub:timm/ViT-SO400M-16-SigLIP2-384", pattern="^(hf-hub|local-dir):."
    )
    """The model to load: `hf-hub:owner/name`, or `local-dir:` followed by a folder with an open_clip model.
    """


class TransformersEmbedder(Section):
    """Embeds images for curation only, with a pretrained SigLIP, SigLIP 2, CLIP or DINOv2 from transformers.

    DINOv2 cannot embed text.
    """

    kind: Literal["transformers"] = "transformers"
    model: Annotated[str, Weights()]
    """The model's local folder, or its name on the Hugging Face Hub."""
    precision: Literal["full", "int8"] = "full"
    """The encoder's numeric precision. `int8` uses 8-bit matrix products on x86 CPUs, which are faster and
    slightly less exact. GPUs ignore this setting.
    """


AnyEmbedder = Annotated[
    SemanticEmbedder | OpenClipEmbedder | TransformersEmbedder, Field(discriminator="kind")
]


class MeasuredAesthetic(Section):
    """A heuristic aesthetic score from 0 to 10, computed from colourfulness, contrast and sharpness.

    It needs no download, ignores composition and subject, and is not comparable with the scores of a trained
    predictor.
    """

    kind: Literal["measures"] = "measures"


class LaionAesthetic(Section):
    """LAION's improved aesthetic predictor: human ratings from 1 to 10, predicted from CLIP embeddings."""

    kind: Literal["laion"] = "laion"
    weights: Annotated[str, Weights("path")]
    """The predictor's weights: a `.safetensors` or `.pth` file, or `hf-hub:owner/name/file`. They must have
    LAION's layout (`layers.0.weight` and so on). Only tensors are loaded, so the file cannot run code.
    """
    clip: Annotated[str, Weights()] = Field(
        default="hf-hub:timm/vit_large_patch14_clip_224.openai", pattern="^(hf-hub|local-dir):."
    )
    """The CLIP model that the predictor was trained on, as an open_clip name."""


class Embedding(Section):
    """The models that compute image embeddings and aesthetic scores."""

    encoder: AnyEmbedder = SemanticEmbedder()
    """The image encoder whose embeddings are used for semantic deduplication and zero-shot topics."""
    aesthetic: Annotated[MeasuredAesthetic | LaionAesthetic, Field(discriminator="kind")] = (
        MeasuredAesthetic()
    )
    """The method that gives each image an aesthetic score: a heuristic, or LAION's predictor."""


class Topics(Section):
    """A taxonomy of topics, and the method that assigns each image a topic by caption or by content."""

    taxonomy: dict[str, list[str] | dict[str, list[str]]] = Field(default_factory=dict)
    """The keywords of each topic, or its subtopics with their keywords (paper, Figure 14): `{food: [apple,
    bread], animals: {pets: [cat, dog], birds: [owl]}}`. Quotas and stages select by topic. If it is empty,
    an image's topic is its class.
    """
    other: str = "other"
    """The name of the topic for images that match no topic of the taxonomy."""
    by: Literal["caption", "picture"] = "caption"
    """The method that assigns topics. `caption`: the first topic with a keyword in the caption. `picture`:
    zero-shot classification of the image's embedding.
    """
    prompt: str = "{}"
    """The prompt template for each keyword, such as `a photo of a {}`. It applies only with `by: picture`."""
    min_probability: float = Field(default=0.0, ge=0, le=1)
    """The minimum probability (softmax over topics) of the best topic, below which an image gets the topic
    `other`. It applies only with `by: picture`.
    """

    @model_validator(mode="after")
    def _check(self) -> Self:
        if "{}" not in self.prompt:
            raise ValueError(f"prompt {self.prompt!r} has no {{}} for the word")
        return self

    @property
    def _leaves(self) -> dict[tuple[str, str | None], list[str]]:
        """The keywords by (topic, subtopic), in the recipe's order. The subtopic is None in a flat topic."""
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
        """The names of the taxonomy's leaves in the recipe's order, such as `food` and `animals/pets`."""
        return ["/".join(name for name in leaf if name is not None) for leaf in self._leaves]


class Captions(Section):
    """The origin of the images' captions, their length limits, and optional rewriting."""

    by: Literal["source", "vlm"] = "source"
    """The origin of the captions. `source`: keep the source's captions. `vlm`: recaption with the model in
    the section `vlm`, which sees the image and the source's caption.
    """
    min_characters: int = Field(default=3, ge=1)
    """Minimum caption length in letters. A character for a syllable or word, as in Chinese, counts as three.
    """
    max_characters: int = Field(default=2000, ge=1)
    """Maximum caption length in characters."""
    fallback: str | None = Field(default=None, min_length=1)
    """The caption for images that get none from the source or from a model, such as `a photo of Rex`.
    `{folder}` stands for the image's class: docs/reference/sources.md#classes. Null: such images are
    rejected.
    """
    template: str | None = Field(default=None, min_length=1)
    """A template that rewrites every caption. `sks, {caption}` adds a trigger word, and a text without
    `{caption}` becomes the caption of all images.
    """
    max_asked: int | None = Field(default=None, ge=0)
    """The maximum number of images per drop that the model in the section `vlm` captions; null: no limit.

    They are a random sample. The other images keep their own caption, or get the `fallback`.
    """


class ScoreSettings(Section):
    """The settings of the stages t2i/scored and subject/scored, which measure the listed records.

    They contain no filter thresholds, so changing a threshold does not measure anything again.
    """

    source: Source
    max_bytes: int
    """The maximum file size. Images above this limit or above `max_pixels` are not decoded."""
    max_pixels: int


class EmbedSettings(Section):
    """The settings of the stages t2i/embedded and subject/embedded, which embed the decodable images.

    The inputs are t2i/scored or subject/scored, and tokenizer/semantic if the project trains that encoder.
    """

    source: Source
    max_pixels: int
    """The maximum width times height of an image that is decoded, as in `ScoreSettings`."""
    embedding: Embedding
    pretrained: Annotated[str | None, Weights()] = None
    """The name of the pretrained semantic encoder, if the project does not train its own."""
