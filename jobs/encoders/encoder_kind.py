"""Tell a published encoder from one that a project trained, whichever setting names it."""

from __future__ import annotations

from nextscale.infra.manifest import find_manifest
from nextscale.jobs.models.load import published_folder
from nextscale.model.encoder_config import EncoderConfig, read_encoder_config

SEMANTIC_SETTING = "tokenizer.semantic.pretrained"
FIX = "Use a folder or hub name of SigLIP, SigLIP 2, CLIP or DINOv2, as transformers saves them"

INPUTS_FILE = "text.json"
"""Only our own encoders have it."""


def published_config(name: str) -> EncoderConfig | None:
    """The configuration of a published encoder; None for one of ours.

    Raises:
        ValueError: there is no such model, or it has another architecture.
    """
    if find_manifest(name):
        return None
    with published_folder(name) as place:
        config = read_encoder_config(place)
    return None if (config.folder / INPUTS_FILE).is_file() else config
