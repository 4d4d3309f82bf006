"""Reduce an export to a LoRA on top of a base model, and merge such an export back into a full one.

    adapter_config.json          as in PEFT; `nextscale.base_sha256` identifies the base's weights
    adapter_model.safetensors    the LoRA factors under PEFT's names, and fully trained or added weights.
                                 The trained rows of chat markers are stored as PEFT's trainable tokens

The other files are the same as in any export, except that a part has no weight files if its weights equal the
base's. The base is another export or a language model.

Shapes: E inputs, O outputs, R rank, V text tokens, M tokens with a trained row.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
from pydantic import BaseModel, Field, FiniteFloat, ValidationError
from safetensors.torch import load_file, save
from torch import Tensor

from nextscale.infra.digests import digest
from nextscale.infra.errors import UserError
from nextscale.infra.files.caches import find_cache_folder
from nextscale.infra.files.checksums import checksum
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.outputs.formats import require_format
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.exported import LORA_CONFIG, LORA_WEIGHTS, SETTINGS
from nextscale.model.exports.folders import content_of, find_weights
from nextscale.model.exports.shipped_models import find_shipped, is_shipped_model
from nextscale.model.exports.stored import StoredTensors, to_fp16
from nextscale.model.hub import UnavailableError, commit_of, is_hub_name, local_folder, split_name
from nextscale.model.meta_init import init_on_meta
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loading.backbone import load_backbone
from nextscale.model.transformer.loading.checkpoint import save_model
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.lora import (
    A,
    B,
    Update,
    adapted_weights,
    add_to_weight,
    read_lora_update,
)

_FORMAT, _FORMAT_WITH_ROWS = 1, 2
_ROWS = "token_adapter.trainable_tokens_delta"
"""The suffix under which PEFT stores the trained rows of a layer. Despite the name, they replace the rows."""
_TOKEN_LAYERS = {"embed_tokens": "model.embed_tokens", "lm_head": "lm_head"}
"""The layers that have a row for each text token, by their names in `trainable_token_indices`."""
_MAX_ROWS = 64
"""The maximum number of changed rows that count as chat markers. With more, the whole layer was trained."""
_PREFIX = "base_model.model."
"""The prefix of every tensor name in PEFT's files."""
_TRANSFORMER = "transformer"
_PARTS = ("joint", "decoder", "semantic", "diffusion")
_WEIGHTS = "model*.safetensors"
_MAX_BASE_DEPTH = 16
"""The maximum depth of LoRAs whose base is itself a LoRA. The limit also ends cyclic references."""
_ROUNDING = 2**-10
"""The relative spacing of adjacent fp16 numbers."""


class _Identity(BaseModel):
    format: int = _FORMAT
    base_sha256: str
    borrowed: list[str]
    """The parts of the export that have no weight files, because they use the base's weights."""


class _Config(BaseModel):
    """The fields of `adapter_config.json` that nextscale reads."""

    base_model_name_or_path: str
    """The base model: a shipped model, a Hugging Face name, or a path, possibly relative to the export."""
    revision: str | None = None
    r: int = Field(ge=1)
    lora_alpha: FiniteFloat
    """PEFT's LoRA alpha. Exports set it equal to `r`, because the factors already include the scale."""
    trainable_token_indices: dict[str, list[int]] = {}
    """The ids of the tokens whose rows were trained, by layer."""
    nextscale: _Identity


def reduce_to_lora(folder: Path, base: str, factors: Sequence[Mapping[str, Tensor]], target: Path) -> None:
    """Convert a full export in place into a LoRA export, removing the weights that the base model provides.

    Args:
        folder: the folder of the full export.
        base: the name of the base model, which is an export or a language model.
        factors: the LoRA factors of each LoRA training, in order. Factors that are already merged into the
            base are left out of the result.
        target: the export's final location. A base on disk is recorded relative to it.

    Raises:
        UserError: the base does not exist, or the model does not equal the base plus these factors.
    """
    with blame_setting("--base", "Specify the export or the language model that the LoRA was trained on"):
        stored = _folder_of(base)
        whole = whole_export(stored)
        start = _weights_of(whole, TransformerConfig.load(folder / _TRANSFORMER))
        end = _read(folder / _TRANSFORMER)
        others = {
            name: end[name] for name in end if name not in start or not _is_same(start[name], end[name])
        }
        token_ids, rows = _take_trained_rows(start, others)
        updates = _find_matching_updates(factors, start, others)
    borrowed = [
        p for p in _PARTS if (folder / p).is_dir() and _are_equal(_read(folder / p), _read(whole / p))
    ]
    for path in [path for part in (_TRANSFORMER, *borrowed) for path in (folder / part).glob("model*")]:
        path.unlink()
    rank = max(len(a_RE) for _, a_RE in updates.values())
    tensors = rows | {name: weight for name, weight in others.items() if name not in updates}
    for name, (b_OR, a_RE) in updates.items():
        # Stages may have adapted different layers, but PEFT has one rank for all.
        layer, missing = name.removesuffix(".weight"), rank - len(a_RE)
        tensors[f"{layer}{A}.weight"] = torch.nn.functional.pad(a_RE, (0, 0, 0, missing))
        tensors[f"{layer}{B}.weight"] = torch.nn.functional.pad(b_OR, (0, missing))
    data = save({_PREFIX + name: tensor for name, tensor in tensors.items()}, {"format": "pt"})
    (folder / LORA_WEIGHTS).write_bytes(data)
    version = _FORMAT_WITH_ROWS if token_ids else _FORMAT
    config = _base_reference(base, target) | {
        "peft_type": "LORA",
        "r": rank,
        "lora_alpha": rank,
        "target_modules": sorted({name.split(".")[-2] for name in updates}),
        **({"trainable_token_indices": token_ids} if token_ids else {}),
        "nextscale": _Identity(format=version, base_sha256=_checksum(stored), borrowed=borrowed).model_dump(),
    }
    (folder / LORA_CONFIG).write_text(json.dumps(config, indent=2) + "\n", encoding="utf-8")


def whole_export(folder: Path, depth: int = 0) -> Path:
    """Return the folder of a full export: `folder` itself, or for a LoRA export, a copy merged with its base.

    The merged copy is kept in the user's cache.

    Raises:
        UserError: the base is missing or has different weights, or the LoRA is damaged.
    """
    if not ((folder / LORA_CONFIG).is_file() and (folder / SETTINGS).is_file()):
        return folder
    if depth >= _MAX_BASE_DEPTH:
        raise UserError(
            f"it is stacked on more than {_MAX_BASE_DEPTH} other LoRAs", str(folder), "Export it merged"
        )
    lora = _read_config(folder)
    base = whole_export(_verified_base(folder, lora), depth + 1)
    caches = find_cache_folder()
    place = caches / "merged" / content_of(str(folder.absolute()))
    if (place / SETTINGS).is_file():
        return place
    try:
        place.parent.mkdir(parents=True, exist_ok=True)
        with (
            explain_full_disk(place.parent, "XDG_CACHE_HOME"),
            TemporaryDirectory(prefix=".", dir=place.parent) as temporary,
        ):
            with blame_setting(str(folder), "Export or download the model again"):
                _merge(folder, lora, base, Path(temporary, "export"))
            Path(temporary, "export").rename(place)
    except OSError as error:
        if not (place / SETTINGS).is_file():  # if it exists, another process finished the merge first
            fix = f"Check its files and {caches}, or set XDG_CACHE_HOME"
            raise UserError(f"the LoRA cannot be merged ({error})", str(folder), fix) from error
    return place


def _merge(folder: Path, lora: _Config, base: Path, place: Path) -> None:
    """Merge the LoRA export in `folder` with its base, and write the full export to the folder `place`."""
    stored = load_file(local_folder(folder) / LORA_WEIGHTS)
    tensors = {name.removeprefix(_PREFIX): tensor for name, tensor in stored.items()}
    config = TransformerConfig.load(folder / _TRANSFORMER)
    start = _weights_of(base, config)
    weights: dict[str, Tensor] = {}
    with init_on_meta():
        parameters = dict(NextScaleTransformer(config).named_parameters())
    for name, parameter in parameters.items():
        weight = tensors.pop(name) if name in tensors else start.get(name)
        if weight is None or weight.shape != parameter.shape:
            raise ValueError(f"neither the LoRA nor its base has a matching {name}")
        keys = [f"{name.removesuffix('.weight')}{factor}.weight" for factor in (B, A)]
        if all(key in tensors for key in keys):
            b_OR, a_RE = map(tensors.pop, keys)
            if not _fits(b_OR, a_RE, weight):
                raise ValueError(f"the LoRA matrices of {name} do not match its shape")
            weight = add_to_weight(weight.float(), b_OR.float() * (lora.lora_alpha / lora.r) @ a_RE.float())
        layer = name.removesuffix(".weight")
        if ids := lora.trainable_token_indices.get(layer.removeprefix("model.")):
            weight = _replace_rows(weight, ids, tensors.pop(f"{layer}.{_ROWS}", None), name)
        weights |= to_fp16({name: weight})
    if tensors:
        raise ValueError(f"the model has no parameter for {min(tensors)}")
    save_model(weights, config, place / _TRANSFORMER)
    shutil.copyfile(folder / SETTINGS, place / SETTINGS)
    for part in (name for name in (*_PARTS, "text") if (folder / name).is_dir()):
        borrowed = (base / part).glob("model*") if part in lora.nextscale.borrowed else ()
        (place / part).mkdir()
        for path in filter(Path.is_file, [*borrowed, *(folder / part).iterdir()]):
            shutil.copyfile(path, place / part / path.name)


def _take_trained_rows(
    start: Mapping[str, Tensor], changed: dict[str, Tensor]
) -> tuple[dict[str, list[int]], dict[str, Tensor]]:
    """Remove a text embedding or head from `changed` if only a few of its rows differ from those in `start`.

    Returns:
        The token ids of these rows by layer, and the rows by their tensor name.
    """
    token_ids, rows = {}, {}
    for key, layer in _TOKEN_LAYERS.items():
        name = f"{layer}.weight"
        if name in changed and name in start and (start_VE := start[name]).shape == changed[name].shape:
            ids = (start_VE.to(changed[name].dtype) != changed[name]).any(dim=1).nonzero().flatten().tolist()
            if len(ids) <= _MAX_ROWS:
                token_ids[key], rows[f"{layer}.{_ROWS}"] = ids, changed.pop(name)[ids]
    return token_ids, rows


def _replace_rows(weight_VE: Tensor, ids: list[int], rows_ME: Tensor | None, name: str) -> Tensor:
    """Return a copy of the named weight with the trained rows of these token ids."""
    fits = rows_ME is not None and rows_ME.shape == (len(ids), *weight_VE.shape[1:])
    if rows_ME is None or not fits or not all(0 <= id_ < len(weight_VE) for id_ in ids):
        raise ValueError(f"the trained rows of {name} do not match its shape")
    return weight_VE.float().index_copy(0, torch.tensor(ids), rows_ME.float())


def _read_config(folder: Path) -> _Config:
    where = str(folder / LORA_CONFIG)
    try:
        config = _Config.model_validate_json((folder / LORA_CONFIG).read_bytes())
    except ValidationError as error:
        first = error.errors()[0]
        what = f"cannot be read ({'.'.join(map(str, first['loc']))}: {first['msg']})"
        raise UserError(what, where, "Export or download the model again") from error
    require_format(config.nextscale.format, _FORMAT_WITH_ROWS, "the LoRA", where)
    return config


def _verified_base(folder: Path, config: _Config) -> Path:
    """Return the folder of a LoRA's base model, after checking its weights against the recorded checksum."""
    name, where = config.base_model_name_or_path, str(folder / LORA_CONFIG)
    fix = "Set base_model_name_or_path to the model that the LoRA was trained on"
    if name.startswith("."):
        name = str((folder / name).resolve())
    elif config.revision and is_hub_name(name):
        name = f"{name}@{config.revision}"
    try:
        base = _folder_of(name)
    except UnavailableError as error:
        fix = error.fix if is_hub_name(name) else fix
        raise UserError(f"its base model is missing ({error.what})", where, fix) from error
    if _checksum(base) != config.nextscale.base_sha256:
        raise UserError(f"{name} has different weights from the LoRA's base model", where, fix)
    return base


def _base_reference(base: str, target: Path) -> dict[str, Any]:
    """Return the entries of `adapter_config.json` that identify the base model."""
    if is_shipped_model(base):
        return {"base_model_name_or_path": base}
    if is_hub_name(base):
        name = "/".join(filter(None, split_name(base)[:2]))
        return {"base_model_name_or_path": name, "revision": commit_of(base)}
    # A base on disk is recorded as a relative path, such as ../name.
    return {"base_model_name_or_path": os.path.relpath(find_weights(base).resolve(), target)}


def _folder_of(base: str) -> Path:
    return find_shipped(base) or local_folder(base)


def _checksum(base: Path) -> str:
    """Return one checksum over all weight files of an export or a language model."""
    patterns = [_WEIGHTS, LORA_WEIGHTS, *(f"{part}/{_WEIGHTS}" for part in (_TRANSFORMER, *_PARTS))]
    files = sorted(file for pattern in patterns for file in base.glob(pattern))
    return digest([(file.relative_to(base).as_posix(), checksum(file)) for file in files])


def _weights_of(base: Path, config: TransformerConfig) -> Mapping[str, Tensor]:
    """Return a base's weights under nextscale's names: an export's transformer, or a language model's layers.

    For a language model, only the text weights are returned.
    """
    if (base / SETTINGS).is_file():
        return _read(base / _TRANSFORMER)
    plain = replace(config, experts=0, active_experts=0, prefix_scales=0, prefix_rank=0)
    with torch.random.fork_rng(devices=[]):
        model = load_backbone(base, plain, torch.ones(config.codebook_size, config.codebook_width))
    return {name: p.detach() for name, p in model.named_parameters() if name not in model.new_parameters()}


def _read(part: Path) -> StoredTensors:
    return StoredTensors([str(file) for file in sorted(part.glob(_WEIGHTS))])


def _find_matching_updates(
    factors: Sequence[Mapping[str, Tensor]], start: Mapping[str, Tensor], changed: Mapping[str, Tensor]
) -> dict[str, Update]:
    """Find the LoRA updates that turn the base's text weights (`start`) into the model's (`changed`).

    The updates combine the factors of the last trainings, using as few trainings as possible.

    Raises:
        ValueError: no such combination reproduces the model's weights.
    """
    # The weights for images and the reinforcement learning adapter are stored in full, not as a LoRA.
    needed = [
        n for n in changed if n in start and not n.startswith("visual") and not n.endswith(("_RE", "_OR"))
    ]
    for first in reversed(range(len(factors))):
        updates = _concatenate_updates(factors[first:])
        if {*needed} <= updates.keys() <= start.keys() and all(
            _fits(b_OR, a_RE, start[name])
            and _is_near(start[name].float() + b_OR @ a_RE, changed.get(name, start[name]), start[name])
            for name, (b_OR, a_RE) in updates.items()
        ):
            return updates
    raise ValueError("the model differs from this base by more than its LoRA")


def _concatenate_updates(factors: Sequence[Mapping[str, Tensor]]) -> dict[str, Update]:
    """Concatenate the LoRA factors of several trainings into one update per weight, adding up their ranks."""
    found: dict[str, list[Update]] = {}
    for tensors in factors:
        for name in adapted_weights(tensors):
            found.setdefault(name, []).append(read_lora_update(name, tensors))
    return {
        n: (torch.cat([b for b, _ in one], 1), torch.cat([a for _, a in one])) for n, one in found.items()
    }


def _fits(b_OR: Tensor, a_RE: Tensor, weight_OE: Tensor) -> bool:
    are_matrices = b_OR.ndim == a_RE.ndim == 2
    return are_matrices and b_OR.shape[1] == len(a_RE) and (len(b_OR), a_RE.shape[1]) == weight_OE.shape


def _is_near(found: Tensor, wanted: Tensor, start: Tensor) -> bool:
    """Return whether `found` equals `wanted`, within the fp16 rounding error of `wanted` and of `start`."""
    limit = _ROUNDING * (start.float().abs() + wanted.float().abs()) + 1e-7
    return bool(((found - wanted.float()).abs() <= limit).all())


def _is_same(start: Tensor, end: Tensor) -> bool:
    """Return whether the exported weight `end` equals the base's weight `start`, rounded to its dtype."""
    return start.to(end.dtype).equal(end)


def _are_equal(one: Mapping[str, Tensor], other: Mapping[str, Tensor]) -> bool:
    return one.keys() == other.keys() and all(one[name].equal(other[name]) for name in one)
