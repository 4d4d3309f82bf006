"""Distinguish a published pretrained encoder from one that a nextscale project trained."""

from __future__ import annotations

from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.models.load import published_folder
from nextscale.model.encoder_config import EncoderConfig, read_encoder_config

SEMANTIC_SETTING = "tokenizer.semantic.pretrained"
FIX = "Use a folder or hub name of SigLIP, SigLIP 2, CLIP or DINOv2, as transformers saves them"

INPUTS_FILE = "text.json"
"""The file with an encoder's preprocessing settings, which only encoders trained by nextscale have."""


def published_config(name: str) -> EncoderConfig | None:
    """Return the configuration of a published pretrained encoder, or None if nextscale trained the encoder.

    Raises:
        ValueError: there is no such model, or its architecture is unsupported.
    """
    if find_manifest(name):
        return None
    with published_folder(name) as place:
        config = read_encoder_config(place)
    return None if (config.folder / INPUTS_FILE).is_file() else config
