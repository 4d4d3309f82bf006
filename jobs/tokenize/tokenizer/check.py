"""Check that an image tokenizer suits a level, and that its codes can be stored."""

from __future__ import annotations

from nextscale.infra.errors import UserError
from nextscale.model.levels import Level
from nextscale.model.tokenizer import TokenizerConfig

_MOST_CODES = 2**16
"""The maximum codebook size, because token indices are stored in 16 bits."""


def require_level(config: TokenizerConfig, name: str, level: Level) -> None:
    """Check that a tokenizer can encode the images of a level, given the level's cell size and margin.

    Raises:
        UserError: it cannot, or the level's schedules are invalid. The message names the level's setting.
    """
    if level.cell != config.stride:
        what = f"{level.cell} pixels, but the tokenizer has a stride of {config.stride}"
        raise UserError(what, f"levels.{name}.cell", "Set it to the tokenizer's stride")
    if level.margin and config.autoencoder:
        what = f"it gives image sides that the autoencoder's stride of {config.stride} pixels does not divide"
        raise UserError(what, f"levels.{name}.margin", "Set it to 0")
    try:
        level.schedules()
    except ValueError as error:
        raise UserError(str(error), f"levels.{name}", "Correct it") from error


def require_codebook(config: TokenizerConfig, top_k: int) -> None:
    """Check that a codebook's indices fit in 16 bits, and that it has `top_k` codes for self-correction.

    Raises:
        UserError: the codebook is too large or too small. The message names the setting.
    """
    if config.codebook_size > _MOST_CODES:
        what = f"it has {config.codebook_size:,} codes, but tokens are stored in 16 bits"
        raise UserError(what, "tokenizer.pretrained", f"Use a tokenizer with at most {_MOST_CODES:,}")
    if top_k > config.codebook_size:
        what = f"larger than the codebook of {config.codebook_size} codes"
        raise UserError(what, "tokens.self_correction.top_k", "Lower it")
