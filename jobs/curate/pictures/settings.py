"""Sections of the recipe that several picture families share, and the settings of shared stages."""

from __future__ import annotations

from typing import Annotated, Final, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights
from nextscale.jobs.sources.settings import Source

AUTO: Final = "auto"
"""In place of a threshold on cosines: the one that suits the encoder."""


class Filters(Section):
    """Thresholds of the heuristic picture filters. A picture beyond one of them is rejected."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Encoded size. Checked before decoding."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Width times height from the header. Checked before decoding."""
    min_side: int = Field(default=64, ge=1)
    max_aspect: float = Field(default=4.0, ge=1)
    """Longer side over shorter side. The schedules cover 1:4 to 4:1."""
    min_entropy: float = Field(default=1.0, ge=0)
    """Entropy of the luminance histogram in bits; low for a near-solid picture."""
    min_sharpness: float = Field(default=5.0, ge=0)
    """Variance of the Laplacian of the luminance at 256 pixels; low for a blurred picture."""
    max_border: float = Field(default=0.4, ge=0, le=1)
    """Share of the area in a uniform frame around the content."""
    max_frame: float = Field(default=0.05, ge=0, le=1)
    """Share of the area in bands of one colour along the sides, with or without writing on them: letterboxes,
    captions and watermarks around the content. Set it to 1 for drawings on a plain background, where a large
    square looks like a framed picture."""


class Duplicates(Section):
    """When two pictures count as duplicates."""

    max_distance: int = Field(default=2, ge=0, le=16)
    """Hamming distance between 64-bit perceptual hashes; the colours must agree too."""
    max_colour_difference: float = Field(default=8.0, ge=0)
    """Largest difference of any of the 8x8 cells: the mean over its channels, in steps of 0..255."""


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
    """`int8`: on x86 CPUs, multiply in 8 bits, which is faster and a little less exact. GPUs ignore it."""


AnyEmbedder = Annotated[
    SemanticEmbedder | OpenClipEmbedder | TransformersEmbedder, Field(discriminator="kind")
]


class MeasuredAesthetic(Section):
    """A score from 0 to 10: how colourful, contrasty and sharp a picture is. It needs no download, ignores
    composition, subject and taste, and is not comparable with the scores of a trained predictor."""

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
    """The CLIP that the predictor was trained on, for open_clip."""


class Embedding(Section):
    """The encoder that embeds pictures, and the model that gives their aesthetic scores."""

    encoder: AnyEmbedder = SemanticEmbedder()
    aesthetic: Annotated[MeasuredAesthetic | LaionAesthetic, Field(discriminator="kind")] = (
        MeasuredAesthetic()
    )


class Topics(Section):
    """Topics and the words that identify them, in a caption or in what a picture shows."""

    taxonomy: dict[str, list[str] | dict[str, list[str]]] = Field(default_factory=dict)
    """The words of each topic, or its subtopics with their words (paper, Figure 14):
    `{food: [apple, bread], animals: {pets: [cat, dog], birds: [owl]}}`. Quotas and stages select by topic."""
    other: str = "other"
    by: Literal["caption", "picture"] = "caption"
    """`caption`: the first topic with a word in the caption. `picture`: the topic whose words are nearest to
    the picture's embedding (zero-shot)."""
    prompt: str = "{}"
    """For `picture`: the sentence that each word is inserted into, such as `a photo of a {}`."""
    min_probability: float = Field(default=0.0, ge=0, le=1)
    """For `picture`: if the best topic's probability (softmax over topics) is lower, the topic is `other`."""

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
    """`source`: the source's own. `vlm`: written by the model of the section `vlm` from the picture and the
    source's caption."""
    min_characters: int = Field(default=3, ge=1)
    """Letters; a character that stands for a syllable or a word, as in Chinese, counts as three."""
    max_characters: int = Field(default=2000, ge=1)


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
