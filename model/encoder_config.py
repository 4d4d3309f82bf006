"""What a published image encoder is, from its configuration files alone: SigLIP, SigLIP 2, CLIP or DINOv2.

SigLIP 2 at a fixed resolution has the architecture of SigLIP; only NaFlex has one of its own.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import transformers  # loads a model's code on first access, which takes seconds

from nextscale.model.git_lfs import naming_pointers
from nextscale.model.hub import PIN, local_folder
from nextscale.model.pretrained import quiet

Family = Literal["siglip", "siglip2", "clip", "dinov2"]

_ARCHITECTURES: dict[str, tuple[Family, str]] = {
    "siglip": ("siglip", "SiglipModel"),
    "siglip_vision_model": ("siglip", "SiglipVisionModel"),
    "siglip2": ("siglip2", "Siglip2Model"),
    "siglip2_vision_model": ("siglip2", "Siglip2VisionModel"),
    "clip": ("clip", "CLIPModel"),
    "clip_vision_model": ("clip", "CLIPVisionModel"),
    "dinov2": ("dinov2", "Dinov2Model"),
    "dinov2_with_registers": ("dinov2", "Dinov2WithRegistersModel"),
}
"""By `model_type`: the family, and the class in transformers."""

_PROJECTED = "CLIPVisionModelWithProjection"


@dataclass(frozen=True)
class EncoderConfig:
    """A checkpoint without its weights. Methods raise ValueError for files that cannot be used."""

    name: str
    """For messages."""
    folder: Path
    family: Family
    architecture: str
    """Its class in transformers."""
    whole: Any
    """transformers' configuration of the model."""

    @property
    def vision(self) -> Any:
        """transformers' configuration of the vision tower."""
        return getattr(self.whole, "vision_config", self.whole)

    @property
    def has_text(self) -> bool:
        """Whether it has a text tower."""
        return hasattr(self.whole, "text_config")

    @property
    def projection_width(self) -> int | None:
        """The width to which CLIP projects the vision tower's states; None without a projection."""
        return self.whole.projection_dim if self.architecture in ("CLIPModel", _PROJECTED) else None

    @property
    def variant(self) -> str:
        """Tells the published models apart, whatever their folder is called: `siglip/768x12/16/224/32000`.

        The family, width and layers, patch size, resolution, and the vocabulary if there is one.
        """
        vision = self.vision
        parts = [self.family, f"{vision.hidden_size}x{vision.num_hidden_layers}", vision.patch_size]
        parts.append(getattr(vision, "image_size", "naflex"))
        return "/".join(map(str, [*parts, *([self.whole.text_config.vocab_size] if self.has_text else [])]))

    def require_embeddings(self) -> None:
        """Refuse a model that gives only the states of patches, such as the tower of a VLM."""
        if not getattr(self.vision, "vision_use_head", True):
            raise ValueError(f"{self.name!r} has no pooling head")

    def image_processor(self) -> Any:
        """The checkpoint's own preprocessing; if it comes without any, that of its family."""
        if not any(self.folder.glob("*processor_config.json")):
            return self._usual_processor()
        try:
            with quiet(), naming_pointers(self.folder):
                return transformers.AutoImageProcessor.from_pretrained(self.folder, trust_remote_code=False)
        except (OSError, ValueError, TypeError) as error:
            raise ValueError(f"cannot load the image processor of {self.name!r}: {error}") from error

    def text_tokenizer(self) -> Any:
        """The tokenizer of the text tower."""
        if not self.has_text:
            raise ValueError(f"{self.name!r} embeds only images, not text")
        try:
            with quiet(), naming_pointers(self.folder):
                tokenizer = transformers.AutoTokenizer.from_pretrained(self.folder, trust_remote_code=False)
        except Exception as error:  # the libraries behind it have no common class
            raise ValueError(f"no tokenizer with a vocabulary at {self.name!r}: {error}") from error
        # If there are no tokenizer files, transformers makes up a tokenizer that knows only special tokens.
        if len(tokenizer) <= len(tokenizer.all_special_tokens) + 1:
            raise ValueError(f"no tokenizer with a vocabulary at {self.name!r}")
        if len(tokenizer) > (rows := self.whole.text_config.vocab_size):
            raise ValueError(
                f"the tokenizer of {self.name!r} has {len(tokenizer)} ids, its model only {rows}"
            )
        return tokenizer

    def _usual_processor(self) -> Any:
        vision, utils = self.vision, transformers.image_utils
        if self.family == "siglip2":
            return transformers.Siglip2ImageProcessor(
                patch_size=vision.patch_size, max_num_patches=vision.num_patches
            )
        if self.family == "dinov2":
            return transformers.BitImageProcessor(
                size={"shortest_edge": 256},
                crop_size={"height": 224, "width": 224},
                image_mean=utils.IMAGENET_DEFAULT_MEAN,
                image_std=utils.IMAGENET_DEFAULT_STD,
            )
        square = {"height": vision.image_size, "width": vision.image_size}
        if self.family == "clip":
            return transformers.CLIPImageProcessor(
                size={"shortest_edge": vision.image_size}, crop_size=square
            )
        return transformers.SiglipImageProcessor(size=square)


def read_encoder_config(name: str | Path) -> EncoderConfig:
    """Read the configuration of an encoder, by folder or hub name. No weights are needed.

    Raises:
        ValueError: the model does not exist, or has another architecture.
    """
    folder, shown = local_folder(name, weights=False), str(name).partition(PIN)[0]
    try:
        with naming_pointers(folder / "config.json"):
            values = json.loads((folder / "config.json").read_bytes())
        found = values.get("model_type")
        if found in _ARCHITECTURES:
            with quiet():
                whole = transformers.AutoConfig.for_model(found).from_dict(values)
    except Exception as error:  # transformers validates with errors of huggingface_hub's own
        raise ValueError(f"cannot read config.json of {shown!r}: {error}") from error
    if found not in _ARCHITECTURES:
        raise ValueError(f"{shown!r} is a {found!r} model, not SigLIP, SigLIP 2, CLIP or DINOv2")
    family, architecture = _ARCHITECTURES[found]
    is_projected = _PROJECTED in (whole.architectures or ())
    return EncoderConfig(shown, folder, family, _PROJECTED if is_projected else architecture, whole)
