"""What the name in `tokenizer.pretrained` says about a model, without the network and without torch."""

from __future__ import annotations

import re
from typing import Annotated, Literal

from nextscale.infra.section import Section, Weights
from nextscale.jobs.fingerprints.places import find_weights
from nextscale.jobs.fingerprints.shipped_models import find_shipped, is_shipped_model

Part = Literal["semantic", "joint", "decoder"]

_FILE = re.compile(r".+\.(pt|pth|ckpt|bin|safetensors)(@.+)?")


class ImportSettings(Section):
    """tokenizer/<part> of a finished tokenizer; the only input is tokenizer/joint, for the decoder."""

    pretrained: Annotated[str, Weights()]
    part: Part


class CopySettings(Section):
    """tokenizer/joint or tokenizer/decoder without a training; the only input is the tokenizer before it."""


def located(name: str, part: Part) -> str:
    """The name under which a part is fingerprinted and loaded: that of a shipped model alone is no path."""
    return f"{name}/{part}" if is_shipped_model(name) else name


def is_file(name: str) -> bool:
    """Whether a name is that of a single file of weights, on disk or on the hub."""
    place = find_weights(name)
    return place.is_file() or (not place.exists() and bool(_FILE.fullmatch(name)))


def brings_semantic_encoder(name: str) -> bool:
    """Whether a model has a `semantic/` part. A repository on the hub is taken to be an export with one."""
    place = find_shipped(name) or find_weights(name)
    return (place / "semantic").is_dir() if place.exists() else not is_file(name)
