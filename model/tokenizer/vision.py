"""Wrap vision models from transformers as the tokenizer's semantic encoders, with one state per patch.

transformers is imported late, because that takes seconds and loading a saved tokenizer may not need it.

Shapes: B batch, H W pixels, N patches of an image row by row, D width, K values of a patch.
"""

from __future__ import annotations

import copy
import math
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional

from nextscale.model.tokenizer.branches import learned_positions
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.siglip2 import ACTIVATION, Siglip2Vision, embed_patches


class VisionTower(nn.Module):
    """The base class of semantic encoders, which map images [B, 3, H, W] in [-1, 1] to states [B, N, D].

    There is one state per cell of the tokenizer's finest grid. If the encoder's patches differ from the cells
    in size, it sees the image resized to one patch per cell.

    `core` is the transformer without the wrapper that some versions of transformers add, so that weight names
    stay the same.
    """

    family: str
    """The prefix of the encoder's config and model class names in transformers, such as `SiglipVision`."""

    _final_norm = "post_layernorm"

    def __init__(self, config: TokenizerConfig, **settings: Any) -> None:
        super().__init__()
        self.patch = config.vision_resized_patch or config.stride
        self._stride, self._mean, self._std = config.stride, config.vision_mean, config.vision_std
        self.core: Any = self._build_core(config, settings)
        # `_embed` adds the positions, so drop the buffer of position ids that some models build.
        self.core.embeddings.position_ids = None
        if not config.vision_final_norm:
            setattr(self.core, self._final_norm, nn.Identity())

    def _build_core(self, config: TokenizerConfig, settings: dict[str, Any]) -> Any:
        import transformers

        unusual = {"hidden_act": config.vision_activation, "layer_norm_eps": config.vision_norm_eps}
        sizes = {
            "hidden_size": config.vision_width,
            "intermediate_size": config.vision_intermediate,
            "num_hidden_layers": config.vision_layers,
            "num_attention_heads": config.vision_heads,
            "patch_size": self.patch,
        }
        settings = sizes | {name: value for name, value in unusual.items() if value} | settings
        published_config = getattr(transformers, f"{self.family}Config")(**settings)
        model = getattr(transformers, f"{self.family}Model")(published_config)
        return getattr(model, "vision_model", model)

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Encode images to one state per cell, [B, N, D]. Pixels beyond the last whole cell are ignored."""
        rows, columns = images_BCHW.shape[-2] // self._stride, images_BCHW.shape[-1] // self._stride
        if self.patch != self._stride:
            whole_BCHW = images_BCHW[..., : rows * self._stride, : columns * self._stride]
            size = (rows * self.patch, columns * self.patch)
            if whole_BCHW.is_cpu and whole_BCHW.itemsize == 2:  # Only CUDA antialiases in half precision.
                whole_BCHW = whole_BCHW.float()
            resized_BCHW = functional.interpolate(whole_BCHW, size, mode="bicubic", antialias=True)
            images_BCHW = resized_BCHW.to(images_BCHW.dtype)
        if self._mean and self._std:
            images_BCHW = _normalise_images(images_BCHW, self._mean, self._std)
        embedded_BND = self._embed(images_BCHW, rows, columns)
        hidden_BND = self.core.encoder(embedded_BND, attention_mask=None).last_hidden_state
        states_BND: Tensor = getattr(self.core, self._final_norm)(hidden_BND)
        return states_BND

    def _embed(self, images_BCHW: Tensor, rows: int, columns: int) -> Tensor:
        """Return the input of the first transformer layer: patch embeddings plus position embeddings."""
        raise NotImplementedError


class Siglip2Tower(VisionTower):
    """The SigLIP2 NaFlex semantic encoder, which takes any size and aspect ratio without resizing."""

    family = "Siglip2Vision"

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__(config, num_patches=config.vision_patches, vision_use_head=False)

    def _build_core(self, config: TokenizerConfig, settings: dict[str, Any]) -> Any:
        # transformers is needed only to initialise new weights, not to load saved ones.
        if torch.get_default_device().type == "meta" and config.vision_activation in (None, ACTIVATION):
            return Siglip2Vision(config, self.patch)
        return super()._build_core(config, settings)

    def _embed(self, images_BCHW: Tensor, rows: int, columns: int) -> Tensor:
        return embed_patches(self.core.embeddings, patches(images_BCHW, self.patch), rows, columns)


class SiglipTower(VisionTower):
    """The SigLIP semantic encoder. It interpolates its positions for sizes other than its training size."""

    family = "SiglipVision"

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__(config, image_size=_table_side(config), vision_use_head=False)

    def _embed(self, images_BCHW: Tensor, rows: int, columns: int) -> Tensor:
        positions_ND = self.core.embeddings.position_embedding.weight
        embedded_BND: Tensor = self.core.embeddings.patch_embedding(images_BCHW).flatten(2).transpose(1, 2)
        return embedded_BND + learned_positions(positions_ND, rows, columns)


class ClipTower(VisionTower):
    """The CLIP semantic encoder. Without a `vision_mean`, its input stays in [-1, 1], as in TokenFlow."""

    family = "CLIPVision"

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__(
            config, image_size=_table_side(config), hidden_act=config.vision_activation or "quick_gelu"
        )

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Encode images to one state per patch, [B, N, D], dropping the class token."""
        return super().forward(images_BCHW)[:, 1:]  # without the class token

    def _embed(self, images_BCHW: Tensor, rows: int, columns: int) -> Tensor:
        embeddings = self.core.embeddings
        class_D, table_ND = embeddings.class_embedding, embeddings.position_embedding.weight
        patches_BND = embeddings.patch_embedding(images_BCHW).flatten(2).transpose(1, 2)
        patches_BND = patches_BND + learned_positions(table_ND[1:], rows, columns)
        class_B1D = (class_D + table_ND[0]).expand(len(patches_BND), 1, -1)
        embedded_BND: Tensor = self.core.pre_layrnorm(torch.cat([class_B1D, patches_BND], dim=1))
        return embedded_BND


class _Dinov2Tower(VisionTower):
    """The DINOv2 semantic encoder, whose class token is dropped from the output."""

    family = "Dinov2"
    _final_norm = "layernorm"

    def __init__(self, config: TokenizerConfig) -> None:
        gated = {"use_swiglu_ffn": True, "hidden_act": "silu"} if config.vision_activation == "swiglu" else {}
        ratio = config.vision_intermediate // config.vision_width
        # Omit the unused mask token, because distributed training refuses weights without a gradient.
        super().__init__(
            config, image_size=_table_side(config), mlp_ratio=ratio, use_mask_token=False, **gated
        )

    def forward(self, images_BCHW: Tensor) -> Tensor:
        return super().forward(images_BCHW)[:, 1:]  # without the class token

    def _embed(self, images_BCHW: Tensor, rows: int, columns: int) -> Tensor:  # noqa: ARG002
        embedded_BND: Tensor = self.core.embeddings(images_BCHW)
        return embedded_BND


def _normalise_images(images_BCHW: Tensor, mean: Sequence[float], std: Sequence[float]) -> Tensor:
    """Map images from [-1, 1] to [0, 1], and normalise each channel with `mean` and `std`.

    Plain Python numbers are used, so that nothing has to be copied to a GPU.
    """
    channels = zip(((images_BCHW + 1) / 2).unbind(dim=1), mean, std, strict=True)
    return torch.stack([(channel_BHW - shift) / scale for channel_BHW, shift, scale in channels], dim=1)


def _table_side(config: TokenizerConfig) -> int:
    """Return the side in pixels of an image with one patch per entry of the encoder's position table."""
    return math.isqrt(config.vision_patches) * (config.vision_resized_patch or config.stride)


def build_vision_tower(config: TokenizerConfig) -> VisionTower:
    """Build the semantic encoder that a tokenizer's config describes, with random weights."""
    towers = {"siglip2": Siglip2Tower, "siglip": SiglipTower, "clip": ClipTower, "dinov2": _Dinov2Tower}
    return towers[config.vision](config)


def load_vision_tower(tower: VisionTower, name: str) -> None:
    """Load the vision part of a published model into a tower of the same type and sizes.

    Args:
        name: a local folder or a hub name, such as `google/siglip2-so400m-patch16-naflex`. The pooling head,
            and layers that the tower lacks, are not loaded.

    Raises:
        ValueError: the model does not exist or has other sizes; names the first difference.
    """
    import transformers

    from nextscale.model.pretrained import load_published

    # No tower has the pooling head, so published models may lack it.
    model = load_published(getattr(transformers, f"{tower.family}Model"), name, optional=".head.")
    found, wanted = getattr(model, "vision_model", model).state_dict(), tower.core.state_dict()
    for key, value in wanted.items():
        if key not in found or found[key].shape != value.shape:
            shape = tuple(found[key].shape) if key in found else "missing"
            raise ValueError(f"{name}: {key} is {shape}, but the tokenizer's preset has {tuple(value.shape)}")
    tower.core.load_state_dict({key: found[key] for key in wanted})


def frozen_teacher(tower: VisionTower, name: str | None) -> nn.Module:
    """Build the frozen teacher that gives the semantic decoder's targets, [B, 3, H, W] -> [B, N, D].

    The teacher is a copy of the initial semantic encoder. For CLIP, the patch states also go through CLIP's
    projection, as in TokenFlow. The projection is loaded from the published model `name`.

    Raises:
        ValueError: `name` is missing for CLIP, or the model does not exist.
    """
    if not isinstance(tower, ClipTower):
        return copy.deepcopy(tower).requires_grad_(False).eval()
    if name is None:
        raise ValueError("CLIP as a teacher needs the name of its published model")
    return ClipTeacher(tower, name).requires_grad_(False).eval()


class ClipTeacher(nn.Module):
    """The teacher for a CLIP encoder, which projects each patch's state into CLIP's image-text space.

    It normalises its input images as CLIP expects.
    """

    def __init__(self, tower: ClipTower, name: str) -> None:
        import transformers

        from nextscale.model.encoder_config import read_encoder_config
        from nextscale.model.pretrained import load_published

        super().__init__()
        self.tower = copy.deepcopy(tower)
        self.tower._mean = tower._mean or transformers.image_utils.OPENAI_CLIP_MEAN
        self.tower._std = tower._std or transformers.image_utils.OPENAI_CLIP_STD
        # Load the checkpoint's own class. In a whole CLIP, the vision config's `projection_dim` may be wrong.
        architecture = getattr(transformers, read_encoder_config(name).architecture)
        self.projection: Any = getattr(load_published(architecture, name), "visual_projection", None)
        if self.projection is None:
            raise ValueError(f"{name!r} lacks CLIP's projection, so it cannot be a teacher")

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Encode images, and return the patch states [B, N, D] after CLIP's visual projection."""
        states_BND: Tensor = self.projection(self.tower(images_BCHW))
        return states_BND


def patches(images_BCHW: Tensor, patch: int) -> Tensor:
    """Cut images into flat patches [B, N, patch * patch * 3], in the layout of SigLIP2's image processor.

    Patches are ordered row by row, and their values by row, column, channel.
    """
    batch, channels, height, width = images_BCHW.shape
    rows, columns = height // patch, width // patch
    whole_BCHW = images_BCHW[..., : rows * patch, : columns * patch]
    cut = whole_BCHW.reshape(batch, channels, rows, patch, columns, patch).permute(0, 2, 4, 3, 5, 1)
    return cut.reshape(batch, rows * columns, -1)
