"""Build, load and run the semantic encoder, which embeds images and texts in a joint space.

It is a transformers `Siglip2Model`, as in SigLIP2 NaFlex (arXiv 2502.14786). The vision tower has the size of
the tokenizer's semantic branch, and the text tower has the same width, layers and heads. A small encoder can
therefore be trained if no published weights are available.

Shapes: B batch, H W pixels, N patches of an image, M patches of all images, K values of a patch, T positions
of a text, D width of an embedding.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path

import torch
from safetensors.torch import save_file
from torch import Tensor, nn
from torch.nn import functional
from transformers import Siglip2Config, Siglip2Model

from nextscale.model.hub import local_folder
from nextscale.model.pretrained import load_published, quiet
from nextscale.model.text import TextTokenizer
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.vision import patches

CONTEXT = 64
"""The length in tokens to which every text is padded or truncated, as in SigLIP2's training."""

INITIAL_SCALE = math.log(10.0)
INITIAL_BIAS = -10.0
"""The initial bias of the image-text logits. Like the initial scale, it is SigLIP's (arXiv 2303.15343)."""

_WHITENING_EPSILON = 0.1
"""The constant added to variances in whitening, so that weak directions, mostly noise, stay small."""


def new_semantic_encoder(config: TokenizerConfig, text: TextTokenizer, seed: int) -> Siglip2Model:
    """Build an untrained SigLIP2 with the image tokenizer's sizes and the text tokenizer's vocabulary.

    The initial weights depend only on `seed`.
    """
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        model = Siglip2Model(_siglip2_config(config, text))
    with torch.no_grad():
        model.logit_scale.fill_(INITIAL_SCALE)
        model.logit_bias.fill_(INITIAL_BIAS)
    return model


@torch.no_grad()
def start_from_data(encoder: Siglip2Model, images_BCHW: Tensor, ids_BT: Tensor) -> None:
    """Initialise an untrained encoder from a batch of image-text pairs, to speed up a short training.

    - Patches are whitened before embedding, so that edges, which reveal shapes, count as much as brightness.
    - The mean image embedding and the mean text embedding are moved to the origin, so that embeddings start
      spread out instead of all alike.
    - The logit bias is the log odds that a pair of the batch matches. SigLIP's -10 corresponds to its batch
      of 32 thousand.
    """
    _whiten(encoder.vision_model.embeddings.patch_embedding, patches(images_BCHW, _patch_of(encoder)))
    encoder.vision_model.head.mlp.fc2.bias -= _pooled_images(encoder, images_BCHW).mean(dim=0)
    encoder.text_model.head.bias -= encoder.text_model(input_ids=ids_BT).pooler_output.mean(dim=0)
    encoder.logit_bias.fill_(-math.log(len(ids_BT) - 1))


def load_semantic_encoder(name: str | Path) -> Siglip2Model:
    """Load a SigLIP2 written by `save_pretrained`, by folder or hub name, in float32 and ready to embed.

    Only safetensors are read.

    Raises:
        ValueError: the model does not exist, or is not a complete SigLIP2 with its pooling head.
    """
    try:
        with quiet():
            found = Siglip2Config.get_config_dict(local_folder(name, weights=False))[0].get("model_type")
    except OSError as error:
        raise ValueError(f"cannot load Siglip2Model from {str(name)!r}: {error}") from error
    if found != "siglip2":
        raise ValueError(
            f"cannot load Siglip2Model from {str(name)!r}: its config.json describes a {found!r} model"
        )
    model: Siglip2Model = load_published(Siglip2Model, name)
    if not model.config.vision_config.vision_use_head:
        raise ValueError(f"the Siglip2Model at {str(name)!r} has no pooling head")
    return model.eval()


def save_semantic_encoder(encoder: Siglip2Model, folder: str | Path) -> None:
    """Write the encoder's `config.json` and `model.safetensors` into a folder, creating it if needed."""
    # Avoid `encoder.save_pretrained`, which imports DeepSpeed if accelerate is installed. That takes seconds,
    # and DeepSpeed would choose its device before a training in this process can set it.
    encoder.config.architectures, encoder.config.dtype = [type(encoder).__name__], encoder.dtype
    encoder.config.save_pretrained(folder)
    weights = {name: weight.contiguous() for name, weight in encoder.state_dict().items()}
    save_file(weights, Path(folder, "model.safetensors"), {"format": "pt"})


def embed_images(encoder: Siglip2Model, images_BCHW: Tensor) -> Tensor:
    """Return unit-length embeddings [B, D] of images [B, 3, H, W] in [-1, 1], of any size and aspect ratio.

    Pixels to the right of and below the last whole patch are ignored.

    Raises:
        ValueError: the images have another shape or are smaller than a patch.
    """
    patch = _patch_of(encoder)
    if images_BCHW.ndim != 4 or images_BCHW.shape[1] != 3 or min(images_BCHW.shape[2:]) < patch:
        raise ValueError(
            f"images must be [B, 3, H, W] with sides >= {patch} pixels, got {tuple(images_BCHW.shape)}"
        )
    return functional.normalize(_pooled_images(encoder, images_BCHW), dim=-1)


def embed_texts(encoder: Siglip2Model, ids_BT: Tensor) -> Tensor:
    """Return unit-length embeddings [B, D] of tokenised texts, padded to the length used in training."""
    pooled_BD: Tensor = encoder.text_model(input_ids=ids_BT).pooler_output
    return functional.normalize(pooled_BD, dim=-1)


def text_ids(text: TextTokenizer, captions: Sequence[str], context: int = CONTEXT) -> Tensor:
    """Tokenise captions into ids [B, T], truncated or padded with the end id to `context` positions.

    The text tower takes its embedding from the last position, so that position always holds the end id.
    """
    rows = [text.encode(caption)[: context - 1] for caption in captions]
    padded = [ids + [text.end_id] * (context - len(ids)) for ids in rows]
    return torch.tensor(padded, dtype=torch.int64).reshape(-1, context)


def _pooled_images(encoder: Siglip2Model, images_BCHW: Tensor) -> Tensor:
    patch, batch = _patch_of(encoder), len(images_BCHW)
    values_BNK = patches(images_BCHW, patch)
    grid = [images_BCHW.shape[2] // patch, images_BCHW.shape[3] // patch]
    pooled_BD: Tensor = encoder.vision_model(
        pixel_values=values_BNK,
        pixel_attention_mask=torch.ones(values_BNK.shape[:2], dtype=torch.int64, device=images_BCHW.device),
        spatial_shapes=torch.tensor([grid] * batch),  # This tensor is only read on the CPU.
    ).pooler_output
    return pooled_BD


def _whiten(embedding: nn.Linear, values_BNK: Tensor) -> None:
    """Fold a whitening of the patches into a linear layer, so it acts on decorrelated, zero-mean inputs."""
    values_MK = values_BNK.flatten(0, 1).double()
    mean_K = values_MK.mean(dim=0)
    variances_K, directions_KK = torch.linalg.eigh((values_MK - mean_K).T.cov())
    shrink_K = (variances_K.clamp_min(0) + _WHITENING_EPSILON).rsqrt()
    weight_DK = embedding.weight.double() @ (directions_KK * shrink_K) @ directions_KK.T
    embedding.weight.copy_(weight_DK)
    embedding.bias.copy_(-weight_DK @ mean_K)


def _patch_of(encoder: Siglip2Model) -> int:
    patch: int = encoder.config.vision_config.patch_size
    return patch


def _siglip2_config(config: TokenizerConfig, text: TextTokenizer) -> Siglip2Config:
    """Build the SigLIP2 config from the image tokenizer's vision sizes and the text vocabulary."""
    tower = {
        "hidden_size": config.vision_width,
        "intermediate_size": config.vision_intermediate,
        "num_hidden_layers": config.vision_layers,
        "num_attention_heads": config.vision_heads,
    }
    vision = {"num_patches": config.vision_patches, "patch_size": config.stride, "vision_use_head": True}
    special = {"pad_token_id": text.end_id, "eos_token_id": text.end_id, "bos_token_id": None}
    words = {"vocab_size": text.size, "max_position_embeddings": CONTEXT}
    return Siglip2Config(vision_config=tower | vision, text_config=tower | words | special)
