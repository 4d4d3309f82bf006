"""The tokenizer's configuration: one frozen dataclass, its presets and its `config.json`."""

from __future__ import annotations

import dataclasses
import json
import re
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, Self

from nextscale.model.folder_format import read_config

CONFIG_FILE = "config.json"

_REVISION = re.compile(r"\w[\w.+-]*(/\w[\w.+-]*)*@[0-9a-f]{40}")


@dataclass(frozen=True)
class TokenizerConfig:
    """All sizes of an ImageTokenizer; the defaults are those of the paper and TokenFlow.

    Widths count channels. `multipliers` has one entry per resolution of the pixel CNN, fine to coarse.
    """

    codebook_size: int = 32768
    semantic_width: int = 32
    """Width of the semantic codes; 0 omits the semantic branch (a multi-scale VQGAN, paper 3.1)."""
    pixel_width: int = 8
    pixel_distance_weight: float = 1.0
    """w of `d_semantic + w * d_pixel`, the distance that chooses the shared index."""
    unit_codes: bool = True
    """Normalise residuals and codes to unit length, as TokenFlow does. Without it, fine codes are easier to
    predict: flat areas take the one code near zero instead of a random direction."""
    scale_dropout: float = 0.5
    """Probability of leaving out each scale but the first and the last in training."""

    stem: int = 1
    """Pixels per side that the CNNs fold into channels; 1 as in the paper, more is cheaper."""
    multipliers: tuple[int, ...] = (1, 1, 2, 2, 4)
    latent_channels: int = 256
    """Channels between a CNN and the convolution from or to the codes."""
    encoder_channels: int = 128
    encoder_blocks: int = 2
    decoder_channels: int = 128
    decoder_blocks: int = 2
    """Residual blocks per resolution; the decoder has one more, as in VQGAN."""
    norm_groups: int = 32
    """Groups in the norms of both CNNs; every width must be a multiple."""

    linear_path: bool = False
    """Add a linear path around both CNNs, initialised with principal components; for short trainings."""

    vision: Literal["siglip2", "siglip", "clip", "dinov2"] = "siglip2"
    """Type of the semantic encoder. SigLIP2 NaFlex accepts any width and height."""
    vision_patch: int | None = None
    """Pixels per side of its patches; null: the CNN's stride. With another value, such as SigLIP's 14, the
    pixel branch works on a resized picture."""
    vision_width: int = 1152
    vision_intermediate: int = 4304
    vision_layers: int = 26
    vision_final_norm: bool = False
    """Without this norm and the last layer, the encoder returns the penultimate states that TokenFlow
    uses."""
    vision_heads: int = 16
    vision_patches: int = 256
    """Size of the semantic encoder's position table, a square number; interpolated to each picture's grid."""
    teacher_width: int = 1152
    """Width of the features that the semantic decoder reconstructs."""
    semantic_decoder_width: int = 1152
    semantic_decoder_layers: int = 3
    semantic_decoder_heads: int = 12
    semantic_decoder_patches: int | None = None
    """Size of the semantic decoder's learned position table (TokenFlow); null: fixed ones for any grid."""

    seed: int = 0
    """Seed of the random initialisation."""

    # Later releases added the fields below. Earlier ones refuse them, so `save` omits them at their defaults.
    projection_kernel: int = 1
    """Side of the convolutions from and to the pixel codes; VAR's is 3."""
    residual_convolutions: int = 0
    """Convolutions that the scales share, between a scale's enlarged codes and the sum; VAR has 4."""
    vision_resized_patch: int | None = None
    """Pixels per side of the semantic encoder's patches, if it sees the image resized to a patch per cell."""
    vision_activation: str | None = None
    """As transformers names it, or `swiglu`; null: the usual one of its type."""
    vision_norm_eps: float | None = None
    vision_mean: tuple[float, ...] | None = None
    """With `vision_std`, the normalisation of its input, by channel; null: images stay in [-1, 1]."""
    vision_std: tuple[float, ...] | None = None
    autoencoder: dict[str, Any] | None = dataclasses.field(default=None, hash=False)
    """diffusers' configuration of a published autoencoder, which replaces both CNNs."""
    autoencoder_weights: str | None = None
    """Where its weights are on Hugging Face, as `owner/name@commit`; null: beside the codebook."""

    def __post_init__(self) -> None:
        if self.codebook_size < 2 or not self.multipliers:
            raise ValueError(
                f"a codebook needs 2 or more codes and the CNN 1 or more resolutions, got {self}"
            )
        if not 0 <= self.scale_dropout <= 1:
            raise ValueError(f"scale_dropout {self.scale_dropout} is not a probability")
        if self.pixel_width < 1 or self.semantic_width < 0:
            raise ValueError(f"invalid code widths: semantic {self.semantic_width}, pixel {self.pixel_width}")
        if self.autoencoder_weights and not _REVISION.fullmatch(self.autoencoder_weights):
            raise ValueError(f"autoencoder_weights {self.autoencoder_weights!r} is not owner/name@commit")

    @property
    def cnn_stride(self) -> int:
        """Pixels per side that the CNN maps to one cell."""
        return self.stem * int(2 ** (len(self.multipliers) - 1))

    @property
    def stride(self) -> int:
        """Pixels per side of a cell of the finest grid, and of a semantic patch."""
        return self.vision_patch or self.cnn_stride

    @property
    def codebook_width(self) -> int:
        """Width of a codebook row, [semantic | pixel]."""
        return self.semantic_width + self.pixel_width

    @property
    def code_features(self) -> int:
        """Channels of `ImageTokenizer.code_features`."""
        return self.codebook_width + (self.teacher_width if self.semantic_width else 0)

    @classmethod
    def preset(cls, name: str) -> Self:
        """The configuration with this name.

        `nextflow` is the paper's; `tokenflow-clipb` and `tokenflow-siglip` match TokenFlow's two files;
        `tiny` is for tests, `scenes` for drawn scenes of 64x64 pixels, `photo` for 256x256 on CPUs.
        `scenes-128` is `scenes` with half as many codes; `thumbnails` is for photos of 32x32 pixels.

        Raises:
            ValueError: the preset is unknown.
        """
        if name == "demo":
            name = "scenes-128"
            warnings.warn(
                f"the tokenizer preset 'demo' is now called {name!r}", DeprecationWarning, stacklevel=2
            )
        if name not in _PRESETS:
            raise ValueError(f"unknown tokenizer preset {name!r}; choose from {sorted(_PRESETS)}")
        return cls(**_PRESETS[name])

    def pixel_branch(self) -> Self:
        """The same configuration without the semantic branch, as used in the first training."""
        return dataclasses.replace(self, semantic_width=0)

    def enhanced(self) -> Self:
        """The same configuration with a pixel decoder of twice the width and depth (paper 3.1)."""
        return dataclasses.replace(
            self, decoder_channels=2 * self.decoder_channels, decoder_blocks=2 * self.decoder_blocks
        )

    def save(self, folder: Path) -> None:
        """Write `config.json`."""
        values, fields = dataclasses.asdict(self), dataclasses.fields(self)
        for added in fields[list(values).index("seed") + 1 :]:
            if getattr(self, added.name) == added.default:
                del values[added.name]
        text = json.dumps(values, indent=2, sort_keys=True)
        (folder / CONFIG_FILE).write_text(text + "\n", encoding="utf-8")

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Read `config.json`.

        Raises:
            ValueError: a newer release wrote it, or it is not a tokenizer's; names the unknown keys.
        """
        path = folder / CONFIG_FILE
        values = read_config(path)
        unknown = sorted(values.keys() - {field.name for field in dataclasses.fields(cls)})
        if unknown or "multipliers" not in values:
            raise ValueError(f"{path} is not the configuration of an image tokenizer: unknown keys {unknown}")
        tuples: dict[str, Any] = {name: tuple(one) for name, one in values.items() if isinstance(one, list)}
        return cls(**values | tuples)


_SHORT_TRAINING: dict[str, Any] = {
    "unit_codes": False,
    "linear_path": True,
    "pixel_distance_weight": 16.0,
    "scale_dropout": 0.0,
    "stem": 4,
    "norm_groups": 8,
    "encoder_channels": 32,
    "encoder_blocks": 1,
    "decoder_channels": 32,
    "decoder_blocks": 1,
    "vision_final_norm": True,
    "vision_heads": 4,
    "semantic_decoder_layers": 1,
    "semantic_decoder_heads": 4,
}
"""What the presets for short trainings share."""

_PRESETS: dict[str, dict[str, Any]] = {
    "nextflow": {},
    "tokenflow-clipb": {
        "decoder_channels": 256,
        "decoder_blocks": 4,
        "vision": "clip",
        "vision_width": 768,
        "vision_intermediate": 3072,
        "vision_layers": 12,
        "vision_final_norm": True,
        "vision_heads": 12,
        "vision_patches": 196,
        "teacher_width": 512,
        "semantic_decoder_width": 768,
        "semantic_decoder_patches": 196,
    },
    "tokenflow-siglip": {
        "vision": "siglip",
        "vision_patch": 14,
        "vision_patches": 729,
        "semantic_decoder_patches": 729,
    },
    "tiny": {
        "codebook_size": 64,
        "linear_path": True,
        "multipliers": (1, 1, 1, 1, 2),
        "latent_channels": 16,
        "norm_groups": 2,
        "encoder_channels": 8,
        "encoder_blocks": 1,
        "decoder_channels": 8,
        "decoder_blocks": 1,
        "vision_width": 32,
        "vision_intermediate": 64,
        "vision_layers": 1,
        "vision_final_norm": True,
        "vision_heads": 2,
        "vision_patches": 16,
        "teacher_width": 32,
        "semantic_decoder_width": 32,
        "semantic_decoder_layers": 1,
        "semantic_decoder_heads": 2,
    },
    "scenes": {
        **_SHORT_TRAINING,
        "codebook_size": 256,
        "multipliers": (1, 2),
        "latent_channels": 64,
        "vision_width": 96,
        "vision_intermediate": 192,
        "vision_layers": 2,
        "vision_patches": 64,
        "teacher_width": 96,
        "semantic_decoder_width": 64,
    },
    "photo": {
        **_SHORT_TRAINING,
        "codebook_size": 1024,
        "multipliers": (1, 2, 3),
        "latent_channels": 96,
        "vision_width": 192,
        "vision_intermediate": 384,
        "vision_layers": 3,
        "vision_patches": 256,
        "teacher_width": 192,
        "semantic_decoder_width": 128,
    },
}
_PRESETS["scenes-128"] = _PRESETS["scenes"] | {"codebook_size": 128}
_PRESETS["thumbnails"] = _PRESETS["scenes"] | {
    "codebook_size": 1024,
    "pixel_width": 16,
    "multipliers": (1,),
    "latent_channels": 32,
    "encoder_channels": 16,
    "decoder_channels": 48,
    "decoder_blocks": 0,
}
