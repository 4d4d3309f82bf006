"""The configuration of a tokenizer that a recipe trains: its preset, with `tokenizer.sizes` on top."""

from __future__ import annotations

from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.jobs.models.load import preset_config
from nextscale.jobs.tokenizer.settings import TokenizerShared
from nextscale.model.tokenizer import TokenizerConfig


def sized_preset(tokenizer: TokenizerShared) -> TokenizerConfig:
    """Both branches, before a published semantic encoder resizes its own.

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
