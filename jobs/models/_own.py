"""Recognise our own exported models among the names of `model.pretrained` and `model.text_tokenizer`."""

from __future__ import annotations

from pathlib import Path

from nextscale.jobs.places import BUILTIN, find_weights
from nextscale.model._hub import local_folder


def own_folder(name: str, weights: bool = False) -> Path | None:
    """The folder of `builtin`, an export or an export's hub name; None for another kind of model.

    Raises:
        UnavailableError: as `local_folder`.
    """
    from nextscale.jobs.models.exported import SETTINGS  # it imports the loaders, which import this

    if f"{name}/" == BUILTIN:
        return find_weights(BUILTIN)
    is_own = (local_folder(name, weights=False) / SETTINGS).is_file()
    return local_folder(name, weights) if is_own else None


def text_tokenizer_of(name: str) -> str:
    """The text tokenizer that a name stands for: that of an exported model, or else the name itself.

    Raises:
        UnavailableError: as `local_folder`.
        UserError: the exported model is damaged.
    """
    from nextscale.jobs.models.exported import read_exported

    folder = None if f"{name}/" == BUILTIN else own_folder(name)
    return read_exported(str(folder)).text_tokenizer if folder else name
