"""Load a transformer or an image tokenizer, and explain what is wrong with one that cannot be used."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import torch

from nextscale.infra.errors import UserError
from nextscale.model.devices import find_device
from nextscale.model.exports.folders import FOLDERS, ModelFolders, require_model_format
from nextscale.model.hub import UnavailableError, local_folder
from nextscale.model.text import TextTokenizer, without_added_markers
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.autoencoder import NotFiniteError
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer


def require_device(name: str | torch.device) -> torch.device:
    """Return the named torch device, after checking that this machine has it.

    Raises:
        UserError: the device does not exist, or cannot be used.
    """
    try:
        return find_device(name)
    except UnavailableError as error:
        raise UserError(error.what, "device", error.fix) from error


@contextmanager
def explain_not_finite() -> Iterator[None]:
    """Convert the error of an image tokenizer that gives NaN or infinite values into a `UserError`."""
    try:
        yield
    except NotFiniteError as error:
        fix = "If it ran in bf16, use fp32. Otherwise train or download it again"
        raise UserError(str(error), "tokenizer", fix) from error


def load_tokenizer(
    name: str,
    device: str | torch.device = "cpu",
    dtype: torch.dtype = torch.float32,
    folders: ModelFolders = FOLDERS,
) -> ImageTokenizer:
    """Load an image tokenizer in eval mode, reading its weights directly onto the device.

    Args:
        name: a folder with a tokenizer, a Hugging Face name, or any other name that `folders` opens.
        dtype: the dtype of the tokenizer's networks. The quantiser always uses fp32.

    Raises:
        UserError: the tokenizer does not exist, its files are damaged, or the device cannot be used.
    """
    device = require_device(device)
    with folders.open(name) as folder, report_damage(name, folders):
        return ImageTokenizer.from_pretrained(_download_model(folder), device, dtype).eval()


def load_transformer(
    name: str,
    device: str | torch.device = "cpu",
    dtype: torch.dtype = torch.float32,
    folders: ModelFolders = FOLDERS,
) -> NextScaleTransformer:
    """Load a nextscale transformer in eval mode, reading its weights directly onto the device in `dtype`.

    Args:
        name: a folder with a model, a Hugging Face name, or any other name that `folders` opens.

    Raises:
        UserError: the model does not exist, its files are damaged, or the device cannot be used.
    """
    device = require_device(device)
    with folders.open(name) as folder, report_damage(name, folders):
        return NextScaleTransformer.from_pretrained(_download_model(folder), device, dtype).eval()


def _download_model(name: str) -> str:
    """Return the local folder of a model, downloading it from Hugging Face unless `name` is a folder already.

    Raises:
        UserError: the model does not exist.
    """
    if Path(name).is_dir():
        return name
    try:
        folder = local_folder(name)
    except UnavailableError as error:
        raise UserError(f"there is no such model ({error.what})", name, error.fix) from error
    require_model_format(folder, name)
    return str(folder)


MOST_PADDED = 1.1
"""The maximum ratio of a model's text vocabulary size to its text tokenizer's, which allows for padding."""


def require_match(
    name: str, config: TransformerConfig, text: TextTokenizer, codes: int, most_padded: float = MOST_PADDED
) -> None:
    """Check that a transformer's vocabulary sizes match the text tokenizer and a codebook of `codes` entries.

    The text vocabulary may be up to `most_padded` times as large, because published models pad theirs.

    Raises:
        UserError: a vocabulary size does not match.
    """
    needed = text.size if config.dialogue else without_added_markers(text).size
    fits_text = needed <= config.text_vocabulary <= text.size * most_padded
    if config.codebook_size != codes or not fits_text:
        what = (
            f"a model with {config.text_vocabulary} text ids and {config.codebook_size} codes does not "
            f"match tokenizers with {text.size} and {codes}"
        )
        raise UserError(what, name, "Use the tokenizers it was trained with")


@contextmanager
def report_damage(output: str, folders: ModelFolders = FOLDERS) -> Iterator[None]:
    """Convert errors from loading missing or damaged model files into a `UserError` that names `output`."""
    try:
        yield
    except UnavailableError as error:  # the model refers to an autoencoder that is unavailable
        raise UserError(error.what, output, error.fix) from error
    except (OSError, ValueError) as error:
        fix = folders.advise_repair(output)
        raise UserError(f"the model cannot be read ({error})", output, fix) from error
