"""Define the image tokenizer's configuration and its presets, and read and write its `config.json`."""

from __future__ import annotations

import dataclasses
import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, Self

from nextscale.model.folder_format import read_config

CONFIG_FILE = "config.json"

_REVISION = re.compile(r"\w[\w.+-]*(/\w[\w.+-]*)*@[0-9a-f]{40}")


@dataclass(frozen=True)
class TokenizerConfig:
    """The sizes and options of an `ImageTokenizer`. The defaults are those of the paper and TokenFlow.

    Widths count channels. `multipliers` has one entry per resolution of the pixel CNN, fine to coarse.
    """

    codebook_size: int = 32768
    semantic_width: int = 32
    """The width of the semantic codes. 0 omits the semantic branch, leaving a multi-scale VQGAN (paper 3.1).
    """
    pixel_width: int = 8
    pixel_distance_weight: float = 1.0
    """The weight w in `d_semantic + w * d_pixel`, the distance by which the nearest code is chosen."""
    unit_codes: bool = True
    """Whether residuals and codes are normalised to unit length, as in TokenFlow.

    Without this, fine codes are easier to predict: flat areas take the one code near zero instead of a random
    direction.
    """
    scale_dropout: float = 0.5
    """The probability of dropping each scale, except the first and the last, during training."""

    stem: int = 1
    """The side of the pixel blocks that the CNNs fold into channels (space-to-depth) to lower the resolution.

    The paper has 1, which folds nothing. Larger values need less compute.
    """
    multipliers: tuple[int, ...] = (1, 1, 2, 2, 4)
    latent_channels: int = 256
    """The number of channels between each CNN and its projection to or from the codes."""
    encoder_channels: int = 128
    encoder_blocks: int = 2
    decoder_channels: int = 128
    decoder_blocks: int = 2
    """The depth of the decoder. As in VQGAN, it has this many residual blocks per resolution, plus one."""
    norm_groups: int = 32
    """The number of groups in the group norms of both CNNs. Every CNN width must be a multiple of it."""

    linear_path: bool = False
    """Whether both CNNs have a linear shortcut, initialised by PCA, which speeds up short trainings."""

    vision: Literal["siglip2", "siglip", "clip", "dinov2"] = "siglip2"
    """The architecture of the semantic encoder. SigLIP2 NaFlex accepts any width and height."""
    vision_patch: int | None = None
    """The side in pixels of the semantic encoder's patches. Null uses the CNN's stride.

    With another value, such as SigLIP's 14, the pixel branch works on a resized image.
    """
    vision_width: int = 1152
    vision_intermediate: int = 4304
    vision_layers: int = 26
    vision_final_norm: bool = False
    """Whether the semantic encoder ends with its final layer norm.

    Without this norm and the last layer, the encoder returns the penultimate states that TokenFlow uses.
    """
    vision_heads: int = 16
    vision_patches: int = 256
    """The size of the semantic encoder's position table, a square number. It is interpolated to each grid."""
    teacher_width: int = 1152
    """The width of the teacher's features, which the semantic decoder reconstructs."""
    semantic_decoder_width: int = 1152
    semantic_decoder_layers: int = 3
    semantic_decoder_heads: int = 12
    semantic_decoder_patches: int | None = None
    """The size of the semantic decoder's learned position table (TokenFlow). Null uses sine-cosine positions.
    """

    seed: int = 0
    """The seed for the random initialisation of the weights."""

    # `save` omits the fields below if they have their default values, so that a new field does not change the
    # bytes of a saved tokenizer.
    projection_kernel: int = 1
    """The kernel size of the convolutions that project to and from the pixel codes. VAR uses 3."""
    residual_convolutions: int = 0
    """The number of convolutions, shared among scales, applied to upsampled codes before summing. VAR has 4.
    """
    vision_resized_patch: int | None = None
    """The side in pixels of the semantic encoder's patches, if it differs from the tokenizer's `stride`.

    The encoder then sees the image resized so that it has one patch per position of the finest token grid.
    """
    vision_activation: str | None = None
    """The semantic encoder's activation, by its name in transformers or `swiglu`. Null uses its default."""
    vision_norm_eps: float | None = None
    vision_mean: tuple[float, ...] | None = None
    """The per-channel mean that, with `vision_std`, normalises the semantic encoder's input.

    With null, images stay in [-1, 1].
    """
    vision_std: tuple[float, ...] | None = None
    autoencoder: dict[str, Any] | None = dataclasses.field(default=None, hash=False)
    """The diffusers config of a published autoencoder that replaces both CNNs, or null for none."""
    autoencoder_weights: str | None = None
    """The location of the autoencoder's weights on Hugging Face, as `owner/name@commit`.

    Null means that the weights are stored in the tokenizer's own file, with the codebook.
    """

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
        """The side in pixels of the image area that the CNN maps to one cell."""
        return self.stem * int(2 ** (len(self.multipliers) - 1))

    @property
    def stride(self) -> int:
        """The tokenizer's downsampling factor: the side in pixels that one token of the finest grid covers.

        One patch of the semantic encoder covers the same area.
        """
        return self.vision_patch or self.cnn_stride

    @property
    def codebook_width(self) -> int:
        """The width of a codebook row: the semantic width plus the pixel width."""
        return self.semantic_width + self.pixel_width

    @property
    def code_features(self) -> int:
        """The number of channels in the feature map that `ImageTokenizer.code_features` returns."""
        return self.codebook_width + (self.teacher_width if self.semantic_width else 0)

    @classmethod
    def preset(cls, name: str) -> Self:
        """Return the tokenizer configuration of a named preset.

        - `nextflow` is the paper's tokenizer.
        - `tokenflow-clipb` and `tokenflow-siglip` match TokenFlow's two checkpoints.
        - `tiny` is for tests.
        - `scenes` is for the synthetic scenes of 64x64 pixels, and `scenes-128` has half as many codes.
        - `photo` is for 256x256 pixels on CPUs, and `thumbnails` is for photos of 32x32 pixels.

        Raises:
            ValueError: the preset is unknown.
        """
        if name not in _PRESETS:
            raise ValueError(f"unknown tokenizer preset {name!r}; choose from {sorted(_PRESETS)}")
        return cls(**_PRESETS[name])

    def pixel_branch(self) -> Self:
        """Return a copy of this configuration without the semantic branch, for the first training stage."""
        return dataclasses.replace(self, semantic_width=0)

    def enhanced(self) -> Self:
        """Return a copy of this config with a pixel decoder of twice the width and depth (paper 3.1)."""
        return dataclasses.replace(
            self, decoder_channels=2 * self.decoder_channels, decoder_blocks=2 * self.decoder_blocks
        )

    def save(self, folder: Path) -> None:
        """Write this configuration to `config.json` in a folder."""
        values, fields = dataclasses.asdict(self), dataclasses.fields(self)
        for added in fields[list(values).index("seed") + 1 :]:
            if getattr(self, added.name) == added.default:
                del values[added.name]
        text = json.dumps(values, indent=2, sort_keys=True)
        (folder / CONFIG_FILE).write_text(text + "\n", encoding="utf-8")

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Read a tokenizer's configuration from `config.json` in a folder.

        Raises:
            ValueError: a newer release wrote the file, or it is not a tokenizer's. The message names the
                unknown keys.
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
"""The `TokenizerConfig` values, such as narrow CNNs, shared by the presets meant for short trainings."""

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
