"""Interpret the name in `tokenizer.pretrained`, without network access and without importing torch."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from nextscale.infra.config.section import Section, Weights
from nextscale.model.exports.folders import find_weights
from nextscale.model.exports.shipped_models import find_shipped, is_shipped_model

Part = Literal["semantic", "joint", "decoder"]

_FILE = re.compile(r".+\.(pt|pth|ckpt|bin|safetensors)(@.+)?")


class ImportSettings(Section):
    """The settings of the job that imports `tokenizer/<part>` from a pretrained tokenizer.

    The job has no inputs, except `tokenizer/joint` when it imports the decoder.
    """

    pretrained: Annotated[str, Weights()]
    part: Part


class CopySettings(Section):
    """The empty settings of the job that copies the previous tokenizer stage in place of an omitted one."""


def part_name(name: str, part: Part) -> str:
    """Return the name under which a part of a pretrained model is fingerprinted and loaded.

    For a shipped model it is `<name>/<part>`, because the bare name is not a path. Other names are unchanged.
    """
    return f"{name}/{part}" if is_shipped_model(name) else name


def is_file(name: str) -> bool:
    """Return whether a name refers to a single weights file, on disk or on Hugging Face."""
    place = find_weights(name)
    return place.is_file() or (not place.exists() and bool(_FILE.fullmatch(name)))


def brings_semantic_encoder(name: str) -> bool:
    """Return whether a model has a `semantic/` part. A Hugging Face repository is assumed to have one."""
    place = find_shipped(name) or find_weights(name)
    return (place / "semantic").is_dir() if place.exists() else not is_file(name)
