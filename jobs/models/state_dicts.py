"""Load the published weights of networks that rate pictures: from a file, torch's cache or a download."""

from __future__ import annotations

import pickle
from typing import Any

import torch
from torch import Tensor
from torch.hub import load_state_dict_from_url

from nextscale.infra.errors import UserError
from nextscale.model.git_lfs import naming_pointers

StateDict = dict[str, Tensor]

_NOT_WEIGHTS = (
    *(OSError, RuntimeError, ValueError, LookupError, EOFError, TypeError, AttributeError),
    pickle.UnpicklingError,
)
"""What torch raises for files that are damaged, or hold more than tensors."""


def load_weights(file: str | None, url: str, where: str, fix: str) -> StateDict:
    """Load a state dict as plain data: nothing in the file is executed.

    Args:
        file: a local file written by `torch.save`; None loads the file published at `url`, whose name ends
            in its checksum, through torch's cache (`TORCH_HOME`).
        url: of the published file.
        where: the setting that names the file, for errors.
        fix: what else can be done, for errors.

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
            with naming_pointers(file):
                weights = torch.load(file, map_location="cpu", weights_only=True)
        except FileNotFoundError as error:
            raise UserError("no such file", file, fix) from error
        except _NOT_WEIGHTS as error:
            reason = str(error).splitlines()[0] if str(error) else type(error).__name__
            raise UserError(f"cannot be read as weights ({reason[:120]})", file, fix) from error
    if not isinstance(weights, dict) or not all(isinstance(value, Tensor) for value in weights.values()):
        raise UserError("not a state dict", file or url, fix)
    return weights
