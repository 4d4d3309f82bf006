"""Load the published weights of image-scoring networks from a file, from torch's cache or by download."""

from __future__ import annotations

import pickle
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.torch_files import read_torch_file
from nextscale.model.git_lfs import explain_lfs_pointers

StateDict = dict[str, Tensor]

_NOT_WEIGHTS = (
    *(OSError, RuntimeError, ValueError, LookupError, EOFError, TypeError, AttributeError),
    *(pickle.UnpicklingError, OverflowError),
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
            weights = read_torch_file(_download(url))
        except _NOT_WEIGHTS as error:
            what = f"{url} is not in torch's cache and cannot be downloaded ({error})"
            raise UserError(what, where, fix) from error
    else:
        try:
            with explain_lfs_pointers(file):
                weights = read_torch_file(file)
        except FileNotFoundError as error:
            raise UserError("no such file", file, fix) from error
        except _NOT_WEIGHTS as error:
            reason = str(error).splitlines()[0] if str(error) else type(error).__name__
            raise UserError(f"cannot be read as weights ({reason[:120]})", file, fix) from error
    if not isinstance(weights, dict) or not all(isinstance(value, Tensor) for value in weights.values()):
        raise UserError("not a state dict", file or url, fix)
    return weights


def _download(url: str) -> Path:
    """Return the file of a URL in torch's cache. If it is missing, download it and verify its checksum."""
    path = Path(torch.hub.get_dir(), "checkpoints", url.rpartition("/")[2])
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        torch.hub.download_url_to_file(url, str(path), path.stem.rpartition("-")[2], progress=False)
    return path
