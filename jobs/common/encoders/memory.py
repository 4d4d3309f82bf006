"""Estimate the memory that a worker needs to embed images on a CPU, from the headers of the weight files."""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from safetensors import SafetensorError, safe_open

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.models.load import published_folder
from nextscale.model.hub import local_folder, open_clip_name

_BASE_WORKER_BYTES = 512 << 20
"""The bytes that a worker needs without a model, for its libraries and one work unit's images."""

_ACTIVATION_FACTOR = 1.5
"""The memory of weights and activations together, as a multiple of the weights alone."""

_TEXT_TOWER_PREFIXES = ("text.", "text_model.", "transformer.", "token_embedding.")


def worker_bytes(names: Iterable[str]) -> int:
    """Estimate the bytes that a worker needs to run the vision towers of these encoders in float32.

    An encoder that cannot be read counts as zero, and the worker that loads it reports the error.
    """
    total = 0
    for name in names:
        with suppress(OSError, ValueError, UserError, SafetensorError):
            total += _vision_bytes(name)
    return _BASE_WORKER_BYTES + int(_ACTIVATION_FACTOR * total)


def _vision_bytes(name: str) -> int:
    if name.startswith(("hf-hub:", "local-dir:")):
        return _folder_weight_bytes(Path(open_clip_name(name).removeprefix("local-dir:")))
    if manifest := find_manifest(name):
        return sum(file.bytes for file in manifest.files if file.path.endswith(".safetensors"))
    with published_folder(name) as place:
        return _folder_weight_bytes(local_folder(place))


def _folder_weight_bytes(folder: Path) -> int:
    # A repository may hold the same weights for open_clip and for transformers.
    files = list(folder.glob("open_clip*.safetensors")) or list(folder.glob("*.safetensors"))
    if not files:
        return max((file.stat().st_size for file in folder.glob("*.bin")), default=0)
    weights = 0
    for file in files:
        with safe_open(file, "pt") as tensors:
            names = [name for name in tensors.keys() if not name.startswith(_TEXT_TOWER_PREFIXES)]  # noqa: SIM118
            weights += sum(math.prod(tensors.get_slice(name).get_shape()) for name in names)
    return 4 * weights
