"""Find and load the decoder that the recipe key `tokenizer.small_decoder` names."""

from __future__ import annotations

from contextlib import AbstractContextManager

from torch import nn

from nextscale.jobs.common.models.settings import AUTO_DECODER, SHIPPED_DECODER
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.shipped_models import WEIGHTS_FOLDER
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.small_decoder_files import FIX, SmallDecoderFiles


def blame_small_decoder() -> AbstractContextManager[None]:
    """Return a context that reports a `ValueError` as a `UserError` about `tokenizer.small_decoder`."""
    return blame_setting("tokenizer.small_decoder", FIX)


def find_small_decoder(name: str | None, tokenizer: TokenizerConfig) -> SmallDecoderFiles | None:
    """Return the files of the named small decoder, or None if the tokenizer's own decoder is to be used.

    Raises:
        UserError: the decoder's configuration is unusable, or its latents have another shape.
    """
    if name is None or (name == AUTO_DECODER and not tokenizer.autoencoder_weights):
        return None
    is_shipped = name in (AUTO_DECODER, SHIPPED_DECODER)
    with blame_small_decoder():
        files = SmallDecoderFiles.open(str(WEIGHTS_FOLDER / SHIPPED_DECODER) if is_shipped else name)
        if name == AUTO_DECODER and not files.is_distilled_from(tokenizer):
            return None
        files.require_shape(tokenizer)
    return files


def load_small_decoder(name: str | None, tokenizer: ImageTokenizer) -> nn.Module | None:
    """Load the named small decoder onto the tokenizer's device, or return None if none is to be used.

    Raises:
        UserError: the decoder's files are unusable, or its latents have another shape.
    """
    files = find_small_decoder(name, tokenizer.config)
    with blame_small_decoder():
        return files.load(tokenizer.code_use.device) if files else None
