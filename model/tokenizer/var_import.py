"""Convert VAR's tokenizer, and Switti's fine-tuned one, to ours, which gives the same codes and images.

Both are a VQGAN with residual convolutions and no semantic branch, and use the same tensor names. Their files
do not record that codes are compared by plain distance, or that a residual convolution has a weight of one
half. Both are assumed, as they hold for every published file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial

import torch
from torch import Tensor

from nextscale.model.residual_convolutions import as_row
from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.conversion import (
    Converted,
    Shape,
    assemble,
    count_of,
    match_name,
    multipliers_of,
    shape_of,
)

RESIDUAL = "quantize.quant_resi"

_SHARING = re.compile(rf"^{RESIDUAL}\.(?:qresi_ls\.(\d+)|qresi)\.")
"""A regular expression for the tensor names of VAR's residual convolutions when scales share them.

It matches partly shared (`qresi_ls.N`) and fully shared (`qresi`) ones. Unshared ones have only a number.
"""

_MODULES = {
    "pixel_encoder.enter.1.@": r"encoder.conv_in.\1",
    "pixel_decoder.enter.@": r"decoder.conv_in.\1",
    "pixel_encoder.project.@": r"quant_conv.\1",
    "pixel_decoder.project.@": r"post_quant_conv.\1",
    "pixel_(en|de)coder.leave.0.@": r"\1coder.norm_out.\2",
    "pixel_(en|de)coder.leave.2.@": r"\1coder.conv_out.\2",
    "pixel_(en|de)coder.middle.0.*": r"\1coder.mid.block_1.\2",
    "pixel_(en|de)coder.middle.1.*": r"\1coder.mid.attn_1.\2",
    "pixel_(en|de)coder.middle.2.*": r"\1coder.mid.block_2.\2",
    "quantizer.pixel_VP": "quantize.embedding.weight",
}
"""A map from our weight names to VAR's, for all weights outside the CNNs' per-resolution layers."""

_LAYERS = {"blocks": "block", "attentions": "attn", "shortcut": "nin_shortcut", "out": "proj_out"}


def convert(state: Mapping[str, Tensor]) -> Converted:
    """Convert a state dict of VAR's or Switti's tokenizer to our config and weights.

    The tensors may be on any device, including `meta`.

    Raises:
        ValueError: tensors are missing, unknown or of the wrong shape. The message names the first few.
    """
    written = {_SHARING.sub(lambda found: f"{RESIDUAL}.{found[1] or 0}.", name): name for name in state}
    try:
        if len(written) < len(state):
            raise ValueError(f"{RESIDUAL} has shared and unshared convolutions")
        config = _infer_config({name: tuple(state[source].shape) for name, source in written.items()})
        return assemble(state, written, config, _source_of, _reason_unused)
    except ValueError as error:
        raise ValueError(f"not a tokenizer of VAR or Switti: {error}") from error


def _infer_config(shapes: Mapping[str, Shape]) -> TokenizerConfig:
    shape, count = partial(shape_of, shapes), partial(count_of, shapes)
    channels = shape("encoder.conv_in.weight", 4)[0]
    levels = range(count("encoder.down"))
    widths = [shape(f"encoder.down.{level}.block.0.conv1.weight", 4)[0] for level in levels]
    multipliers = multipliers_of(widths, channels)
    codes, width = shape("quantize.embedding.weight", 2)
    _, latent, kernel, _ = shape("quant_conv.weight", 4)
    if kernel % 2 == 0:
        raise ValueError(f"quant_conv.weight has an even kernel size, {kernel}")
    return TokenizerConfig(
        codebook_size=codes,
        semantic_width=0,
        pixel_width=width,
        unit_codes=False,
        scale_dropout=0.0,
        multipliers=multipliers,
        latent_channels=latent,
        encoder_channels=channels,
        encoder_blocks=count("encoder.down.0.block"),
        decoder_channels=shape("decoder.conv_out.weight", 4)[1] // multipliers[0],
        decoder_blocks=count("decoder.up.0.block") - 1,
        projection_kernel=kernel,
        residual_convolutions=count(RESIDUAL),
    )


def _source_of(name: str, config: TokenizerConfig) -> tuple[list[str], Callable[..., Tensor]]:
    if name == "quantizer.filters_LF":
        numbers = range(config.residual_convolutions)
        return [f"{RESIDUAL}.{number}.{part}" for number in numbers for part in ("weight", "bias")], _table
    parts = _module_of(name, len(config.multipliers)).split(".")
    return [".".join(_LAYERS.get(part, part) for part in parts)], lambda tensor: tensor


def _module_of(name: str, levels: int) -> str:
    if found := match_name("pixel_encoder.levels.#.*", name):
        return f"encoder.down.{found[1]}.{found[2].replace('resize', 'downsample')}"
    # Our decoder numbers its levels from the coarsest, and VAR's from the finest.
    if found := match_name("pixel_decoder.levels.#.*", name):
        return f"decoder.up.{levels - 1 - int(found[1])}.{found[2].replace('resize', 'upsample')}"
    matches = ((match_name(ours, name), theirs) for ours, theirs in _MODULES.items())
    return next(found.expand(theirs) for found, theirs in matches if found)


def _table(*weights_and_biases: Tensor) -> Tensor:
    return torch.stack(list(map(as_row, weights_and_biases[::2], weights_and_biases[1::2], strict=True)))


def _reason_unused(name: str, _config: TokenizerConfig) -> str:
    return "how often training used each code" if name == "quantize.ema_vocab_hit_SV" else ""
