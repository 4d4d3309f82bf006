"""Build the configuration of a tokenizer that a recipe trains, from its preset and `tokenizer.sizes`."""

from __future__ import annotations

from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.load import preset_config
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerShared
from nextscale.model.tokenizer import TokenizerConfig


def sized_preset(tokenizer: TokenizerShared) -> TokenizerConfig:
    """Return the preset's tokenizer configuration with the overrides in `tokenizer.sizes` applied.

    The configuration has both branches. The semantic branch is not yet resized for a published semantic
    encoder.

    Raises:
        UserError: the preset is unknown, or no network can be built with these sizes.
    """
    config = preset_config(str(tokenizer.preset))
    if tokenizer.sizes is None:
        return config
    config = replace(config, **tokenizer.sizes.model_dump(exclude_none=True))
    for name in ("encoder_channels", "decoder_channels"):
        if (channels := getattr(config, name)) % config.norm_groups:
            what = f"{channels} channels cannot be split into {config.norm_groups} norm groups"
            raise UserError(what, f"tokenizer.sizes.{name}", "Use a multiple, or set sizes.norm_groups")
    values = 3 * config.cnn_stride**2
    if config.linear_path and config.pixel_width > values:
        what = f"a code of {config.pixel_width} values is wider than the {values} values of its cell"
        raise UserError(what, "tokenizer.sizes.pixel_width", "Lower it, or raise sizes.stem")
    return config
