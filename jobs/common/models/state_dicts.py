"""Load the published weights of image-scoring networks from a file, from torch's cache or by download."""

from __future__ import annotations

import pickle
from typing import Any

import torch
from torch import Tensor
from torch.hub import load_state_dict_from_url

from nextscale.infra.errors import UserError
from nextscale.model.git_lfs import explain_lfs_pointers

StateDict = dict[str, Tensor]

_NOT_WEIGHTS = (
    *(OSError, RuntimeError, ValueError, LookupError, EOFError, TypeError, AttributeError),
    pickle.UnpicklingError,
)
"""The exceptions that torch raises for files that are damaged or contain objects other than tensors."""


def load_weights(file: str | None, url: str, where: str, fix: str) -> StateDict:
    """Load a state dict from a local file or a URL, without executing any code in the file.

    Args:
        file: a local file written by `torch.save`. If None, the file at `url` is loaded through torch's cache
            (`TORCH_HOME`).
        url: the URL of the published file, whose name must end in its checksum.
        where: the recipe setting that names the file, for error messages.
        fix: the advice to include in error messages.

    Raises:
        UserError: the file cannot be read or downloaded, or is not a state dict.
    """
    weights: Any
    if file is None:
        try:
            weights = load_state_dict_from_url(
                url, map_location="cpu", progress=False, check_hash=True, weights_only=True
            )
        except _NOT_WEIGHTS as error:
            what = f"{url} is not in torch's cache and cannot be downloaded ({error})"
            raise UserError(what, where, fix) from error
    else:
        try:
            with explain_lfs_pointers(file):
                weights = torch.load(file, map_location="cpu", weights_only=True)
        except FileNotFoundError as error:
            raise UserError("no such file", file, fix) from error
        except _NOT_WEIGHTS as error:
            reason = str(error).splitlines()[0] if str(error) else type(error).__name__
            raise UserError(f"cannot be read as weights ({reason[:120]})", file, fix) from error
    if not isinstance(weights, dict) or not all(isinstance(value, Tensor) for value in weights.values()):
        raise UserError("not a state dict", file or url, fix)
    return weights
