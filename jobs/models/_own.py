"""Recognise our own exported models among the names of `model.pretrained` and `model.text_tokenizer`."""

from __future__ import annotations

from pathlib import Path

from nextscale.jobs.fingerprints._shipped import find_shipped, is_shipped_model
from nextscale.model._hub import UnavailableError, local_folder
from nextscale.model.text import BUILTIN

LORA_CONFIG = "adapter_config.json"
"""The file by which an export is a LoRA alone."""
LORA_WEIGHTS = "adapter_model.safetensors"


def own_folder(name: str, weights: bool = False) -> Path | None:
    """The folder of a shipped model, an export or an export's hub name; None for another kind of model.

    With `weights`, a LoRA alone gives the folder of the merged model.

    Raises:
        UnavailableError: as `local_folder`.
    """
    from nextscale.jobs.models.exported import SETTINGS  # it imports the loaders, which import this

    if is_shipped_model(name):
        return find_shipped(name)
    if find_shipped(name):
        raise UnavailableError(f"{name} is only a part of a model", f"Use `{name.partition('/')[0]}`")
    if not ((folder := local_folder(name, weights=False)) / SETTINGS).is_file():
        return None
    return merged_if_lora(local_folder(name)) if weights else folder


def merged_if_lora(folder: Path) -> Path:
    """An export with all its weights: one that is a LoRA alone is merged with its base.

    Raises:
        UserError: that base is missing or has other weights.
    """
    if not (folder / LORA_CONFIG).is_file():
        return folder
    from nextscale.jobs.models._lora_export import whole_export  # as above

    return whole_export(folder)


def text_tokenizer_of(name: str) -> str:
    """The text tokenizer that a name stands for: that of an exported model, or else the name itself.

    Raises:
        UnavailableError: as `local_folder`.
        UserError: the exported model is damaged.
    """
    from nextscale.jobs.models.exported import read_exported

    folder = None if name == BUILTIN else own_folder(name)
    return read_exported(str(folder)).text_tokenizer if folder else name
