"""Initialise the transformer from a published language model, or the one inside a VLM (paper 2.2).

The text weights are kept, so for text alone the logits equal those of transformers. The image weights are
new, and start with the same magnitude as the checkpoint's text weights.

Shapes: V codes, C width of a code's row, R rows, E hidden width.
"""

from __future__ import annotations

import re
from pathlib import Path

import torch
from torch import Tensor, nn
from torch.nn.functional import gelu

from nextscale.model.hub import local_folder
from nextscale.model.meta_init import init_on_meta
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loading.architectures import decoder_fields
from nextscale.model.transformer.loading.checkpoint import (
    StoredTensor,
    check_tensors,
    copy_tensors,
    in_folder,
    list_tensors,
    weight_files,
)
from nextscale.model.transformer.model import NextScaleTransformer

_UNUSED = re.compile(r"(model\.)?(visual|vision_model|connector)\..+|.+\.rotary_emb\.inv_freq")
"""The pattern of checkpoint tensors to ignore: vision towers, and the RoPE frequencies of early Llamas."""
_TEXT = re.compile(
    r"(?:model\.language_model|language_model\.model|model\.text_model|model)"
    r"\.((?:embed_tokens|layers|norm)\..+)"
)
_EMBEDDING, _HEAD = "model.embed_tokens.weight", "lm_head.weight"


def backbone_config(
    name: str | Path,
    *,
    text_vocabulary: int,
    codebook_size: int,
    codebook_width: int,
    end_id: int,
    begin_id: int | None = None,
) -> TransformerConfig:
    """Build a `TransformerConfig` from a published language model and our tokenizers' vocabularies.

    Args:
        name: a local folder or a hub name with a Llama, Qwen2.5, Qwen3, Qwen2.5-VL, Qwen3-VL or SmolVLM.
        text_vocabulary: the number of ids in the text tokenizer. Checkpoints often have more embedding rows,
            which are all kept.
        begin_id: the token that the model's tokenizer puts before every text, if any.

    Raises:
        ValueError: the model does not exist, has too few rows, or differs from what our decoder computes.
    """
    fields = decoder_fields(name)
    if text_vocabulary > fields["text_vocabulary"]:
        rows = f"{fields['text_vocabulary']} text rows, fewer than the tokenizer's {text_vocabulary} ids"
        raise ValueError(f"{str(name)!r} has {rows}")
    return TransformerConfig(
        **fields, codebook_size=codebook_size, codebook_width=codebook_width, end_id=end_id, begin_id=begin_id
    )


def load_backbone(name: str | Path, config: TransformerConfig, codebook_VC: Tensor) -> NextScaleTransformer:
    """Load a checkpoint's text weights into a float32 model that is not yet trained on images.

    Only safetensors are read, tensor by tensor into the model's own memory. The vision tower of a VL
    checkpoint is left out. New weights are initialised with torch's global generator.

    Args:
        name: as for `backbone_config`.
        config: from `backbone_config`; the options where the paper is ambiguous may be changed.
        codebook_VC: the image tokenizer's codebook.

    Raises:
        ValueError: there are no safetensors, or names or shapes of tensors differ.
    """
    model = NextScaleTransformer(config, text_device="meta")
    stored = _text_tensors(local_folder(name), model, str(name))
    for part in (model.model, model.lm_head):
        part.to_empty(device="cpu")
    model.tie_weights()
    copy_tensors(stored, _text_parameters(model))
    start_images(model, codebook_VC)
    return model


def check_backbone(folder: Path, config: TransformerConfig, name: str) -> None:
    """Check that `load_backbone` could load the weights in a folder, without allocating a model.

    `name` is used in the error message.

    Raises:
        ValueError: as in `load_backbone`.
    """
    with init_on_meta():
        model = NextScaleTransformer(config)
    _text_tensors(folder, model, name)


@torch.no_grad()
def start_images(model: NextScaleTransformer, codebook_VC: Tensor) -> None:
    """Initialise the image weights from the codebook, with the same magnitude as the model's text weights.

    Pretrained text embeddings are small, and the residual stream builds on them: inputs of unit size would
    dominate the output of the first layers. So markers, scale embeddings and, over all codes, the connector's
    outputs get the root mean square of the text embeddings. The head's new rows are the mean text row plus an
    offset as long as text rows typically are from their mean, so that codes are as distinct as words.
    """
    visual = model.visual
    size = float(_rms_row_norm(model.model.embed_tokens.weight)) * model.config.hidden**-0.5
    head_RE = model.lm_head.weight
    spread = (_rms_row_norm(head_RE).square() - head_RE.mean(0).square().sum()).clamp_min(0).sqrt()
    model.set_codebook(codebook_VC, row_length=float(spread))
    for embedding in (visual.markers, visual.scale):
        nn.init.normal_(embedding.weight, std=size)
    if visual.extra:
        visual.extra.reset_parameters(is_trained=True)
    connected_VE = visual.connect(gelu(visual.widen(visual.codebook.weight)))
    visual.connect.weight.mul_(size * model.config.hidden**0.5 / _rms_row_norm(connected_VE))


def _rms_row_norm(rows_RE: Tensor) -> Tensor:
    """Return the root mean square of the Euclidean norms of a matrix's rows."""
    length: Tensor = rows_RE.norm(dim=1).square().mean().sqrt()
    return length


def _text_tensors(folder: Path, model: NextScaleTransformer, name: str) -> dict[str, StoredTensor]:
    """Locate each text parameter of a model in a checkpoint's files, and check that the shapes match."""
    stored = list_tensors(weight_files(in_folder(folder), name), _our_name)
    # With tied weights, a checkpoint usually stores only the embedding, but may store the head or both.
    if model.config.tie_embeddings and (head := stored.pop(_HEAD, None)):
        embedding = stored.setdefault(_EMBEDDING, head)
        if embedding is not head and not torch.equal(head.read(), embedding.read()):
            raise ValueError(f"{name!r} ties its embeddings, but its {_HEAD} differs from {_EMBEDDING}")
    check_tensors(stored, _text_parameters(model), name)
    return stored


def _our_name(stored: str) -> str | None:
    """Translate a checkpoint's tensor name to ours, or return None if the tensor is not used.

    transformers has used several prefixes for the language model inside a VLM.
    """
    if _UNUSED.fullmatch(stored):
        return None
    text = _TEXT.fullmatch(stored)
    return f"model.{text[1]}" if text else stored.removeprefix("language_model.")


def _text_parameters(model: NextScaleTransformer) -> dict[str, Tensor]:
    new = model.new_parameters()
    return {name: p for name, p in model.named_parameters() if name not in new}
