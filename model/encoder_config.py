"""Describe a published image encoder (SigLIP, SigLIP 2, CLIP or DINOv2) from its config files alone.

SigLIP 2 at a fixed resolution has the architecture of SigLIP. Only its NaFlex variant has its own.

transformers is imported on first use, because many recipes import this module but name no encoder.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from nextscale.model.git_lfs import explain_lfs_pointers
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
"""The encoder family and the class name in transformers for each supported `model_type`."""

_PROJECTED = "CLIPVisionModelWithProjection"


@dataclass(frozen=True)
class EncoderConfig:
    """The configuration and preprocessing of a published image encoder, without its weights.

    The methods raise ValueError for files that cannot be used.
    """

    name: str
    """The name of the encoder, as shown in error messages."""
    folder: Path
    family: Family
    architecture: str
    """The name of the encoder's model class in transformers."""
    whole: Any
    """The transformers config object of the whole model, including any text tower."""

    @property
    def vision(self) -> Any:
        """The transformers config object of the vision tower."""
        return getattr(self.whole, "vision_config", self.whole)

    @property
    def has_text(self) -> bool:
        """Whether the model has a text tower."""
        return hasattr(self.whole, "text_config")

    @property
    def projection_width(self) -> int | None:
        """The output width of CLIP's visual projection, or None if the model has no such projection."""
        return self.whole.projection_dim if self.architecture in ("CLIPModel", _PROJECTED) else None

    @property
    def variant(self) -> str:
        """A string that identifies the model variant by its sizes, such as `siglip/768x12/16/224/32000`.

        It lists the family, the width and number of layers, the patch size, the resolution, and the
        vocabulary size if there is a text tower. It does not depend on the name of the model's folder.
        """
        vision = self.vision
        parts = [self.family, f"{vision.hidden_size}x{vision.num_hidden_layers}", vision.patch_size]
        parts.append(getattr(vision, "image_size", "naflex"))
        return "/".join(map(str, [*parts, *([self.whole.text_config.vocab_size] if self.has_text else [])]))

    def require_embeddings(self) -> None:
        """Raise ValueError if the encoder has no pooling head, and so cannot embed a whole image.

        An example is the vision tower of a VLM, which returns only the states of patches.
        """
        if not getattr(self.vision, "vision_use_head", True):
            raise ValueError(f"{self.name!r} has no pooling head")

    def image_processor(self) -> Any:
        """Load the checkpoint's image processor or, if it has none, build the usual one for its family."""
        import transformers

        if not any(self.folder.glob("*processor_config.json")):
            return self._usual_processor()
        try:
            with quiet(), explain_lfs_pointers(self.folder):
                return transformers.AutoImageProcessor.from_pretrained(self.folder, trust_remote_code=False)
        except (OSError, ValueError, TypeError) as error:
            raise ValueError(f"cannot load the image processor of {self.name!r}: {error}") from error

    def text_tokenizer(self) -> Any:
        """Load the tokenizer of the model's text tower, and check that it fits the model's vocabulary."""
        import transformers

        if not self.has_text:
            raise ValueError(f"{self.name!r} embeds only images, not text")
        try:
            with quiet(), explain_lfs_pointers(self.folder):
                tokenizer = transformers.AutoTokenizer.from_pretrained(self.folder, trust_remote_code=False)
        except Exception as error:  # The underlying libraries have no common exception class.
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
        import transformers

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
    import transformers

    folder, shown = local_folder(name, weights=False), str(name).partition(PIN)[0]
    try:
        with explain_lfs_pointers(folder / "config.json"):
            values = json.loads((folder / "config.json").read_bytes())
        found = values.get("model_type")
        if found in _ARCHITECTURES:
            with quiet():
                whole = transformers.AutoConfig.for_model(found).from_dict(values)
    except Exception as error:  # transformers validates with huggingface_hub's exception classes.
        raise ValueError(f"cannot read config.json of {shown!r}: {error}") from error
    if found not in _ARCHITECTURES:
        raise ValueError(f"{shown!r} is a {found!r} model, not SigLIP, SigLIP 2, CLIP or DINOv2")
    family, architecture = _ARCHITECTURES[found]
    is_projected = _PROJECTED in (whole.architectures or ())
    return EncoderConfig(shown, folder, family, _PROJECTED if is_projected else architecture, whole)
