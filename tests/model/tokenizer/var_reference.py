"""A reference for VAR's tokenizer: random weights under its names, and plain functions on them.

Shapes: B batch, H W pixels, h w cells of the finest grid, n cells of a grid, C codebook width, D channels.
"""

from functools import partial

import numpy as np
import torch
from torch.nn import functional

RESIDUAL = "quantize.quant_resi.qresi_ls"


def shapes(widths=(32, 32, 64), blocks=1, codes=64, width=6):
    """Names and shapes of a state dict; the published one has (160, 160, 320, 320, 640), 2, 4096, 32."""
    found = {"quantize.embedding.weight": (codes, width), "quantize.ema_vocab_hit_SV": (10, codes)}

    layer = partial(_add_layer, found)

    def block(name, before, after):
        layer(f"{name}.norm1", before)
        layer(f"{name}.conv1", after, before, 3, 3)
        layer(f"{name}.norm2", after)
        layer(f"{name}.conv2", after, after, 3, 3)
        if before != after:
            layer(f"{name}.nin_shortcut", after, before, 1, 1)

    def attention(name, channels):
        layer(f"{name}.norm", channels)
        layer(f"{name}.qkv", 3 * channels, channels, 1, 1)
        layer(f"{name}.proj_out", channels, channels, 1, 1)

    levels = list(enumerate(widths))
    for part, way, order, count, outer in (
        ("encoder", "down", levels, blocks, (3, width)),
        ("decoder", "up", levels[::-1], blocks + 1, (width, 3)),
    ):
        channels = order[0][1]
        layer(f"{part}.conv_in", channels, outer[0], 3, 3)
        for level, wanted in order:
            for number in range(count):
                block(f"{part}.{way}.{level}.block.{number}", channels, channels := wanted)
                if level == len(widths) - 1:
                    attention(f"{part}.{way}.{level}.attn.{number}", channels)
            if level != order[-1][0]:
                layer(f"{part}.{way}.{level}.{way}sample.conv", channels, channels, 3, 3)
        block(f"{part}.mid.block_1", widths[-1], widths[-1])
        attention(f"{part}.mid.attn_1", widths[-1])
        block(f"{part}.mid.block_2", widths[-1], widths[-1])
        layer(f"{part}.norm_out", channels)
        layer(f"{part}.conv_out", outer[1], channels, 3, 3)
    for name in ("quant_conv", "post_quant_conv", *(f"{RESIDUAL}.{number}" for number in range(4))):
        layer(name, width, width, 3, 3)
    return found


def _add_layer(found, name, out, *rest):
    found.update({f"{name}.weight": (out, *rest), f"{name}.bias": (out,)})


def random_weights(seed=0, **sizes):
    """Weights under which features and codes have similar lengths."""
    generator = torch.Generator().manual_seed(seed)

    def one(name, shape):
        noise = torch.randn(shape, generator=generator)
        if len(shape) == 4:
            return noise / np.prod(shape[1:]) ** 0.5
        return 0.2 * noise + ("norm" in name and name.endswith("weight"))

    return {name: one(name, shape) for name, shape in shapes(**sizes).items()}


def encode(weights, images_BCHW, grids):
    """Indices [B, N] (algorithm 1 of the paper)."""
    left_BChw = features(weights, images_BCHW)
    indices = []
    for scale in range(len(grids)):
        indices.append(nearest(weights, left_BChw, grids[scale]))
        left_BChw = left_BChw - contribution(weights, indices[-1], grids, scale)
    return torch.cat(indices, dim=1)


def decode(weights, indices_BN, grids):
    """Images (algorithm 2)."""
    latent_BChw = _conv(weights, "post_quant_conv", summed(weights, indices_BN, grids, len(grids)))
    return _cnn(weights, "decoder", latent_BChw).clamp(-1, 1)


def features(weights, images_BCHW):
    return _conv(weights, "quant_conv", _cnn(weights, "encoder", images_BCHW))


def nearest(weights, left_BChw, grid):
    vectors_BnC = functional.adaptive_avg_pool2d(left_BChw, grid).flatten(2).mT
    return (vectors_BnC[:, :, None] - weights["quantize.embedding.weight"]).norm(dim=-1).argmin(dim=-1)


def summed(weights, indices_BN, grids, scales):
    """The feature map of the first scales."""
    parts = indices_BN.split([rows * columns for rows, columns in grids], dim=1)
    return sum(contribution(weights, parts[scale], grids, scale) for scale in range(scales))


def contribution(weights, indices_Bn, grids, scale):
    codes_BChw = weights["quantize.embedding.weight"][indices_Bn].mT.unflatten(2, grids[scale])
    codes_BChw = functional.interpolate(codes_BChw, grids[-1], mode="bicubic")
    number = np.abs(np.linspace(1 / 3 / 4, 1 - 1 / 3 / 4, 4) - scale / (len(grids) - 1)).argmin()
    return (codes_BChw + _conv(weights, f"{RESIDUAL}.{number}", codes_BChw)) / 2


def _cnn(weights, part, x_BDHW):
    way = "down" if part == "encoder" else "up"
    x_BDHW = _conv(weights, f"{part}.conv_in", x_BDHW)
    levels = _numbered(weights, f"{part}.{way}")
    if way == "up":
        x_BDHW, levels = _middle(weights, part, x_BDHW), levels[::-1]
    for level in levels:
        for block in _numbered(weights, f"{level}.block"):
            x_BDHW = _block(weights, block, x_BDHW)
            if _numbered(weights, f"{level}.attn"):
                x_BDHW = _attention(weights, block.replace("block", "attn"), x_BDHW)
        if level != levels[-1] and way == "down":
            x_BDHW = _conv(
                weights, f"{level}.downsample.conv", functional.pad(x_BDHW, (0, 1, 0, 1)), stride=2
            )
        elif level != levels[-1]:
            doubled_BDHW = x_BDHW.repeat_interleave(2, 2).repeat_interleave(2, 3)
            x_BDHW = _conv(weights, f"{level}.upsample.conv", doubled_BDHW)
    if way == "down":
        x_BDHW = _middle(weights, part, x_BDHW)
    return _conv(weights, f"{part}.conv_out", functional.silu(_norm(weights, f"{part}.norm_out", x_BDHW)))


def _numbered(weights, prefix):
    names = (f"{prefix}.{number}" for number in range(9))
    return [name for name in names if any(key.startswith(f"{name}.") for key in weights)]


def _middle(weights, part, x_BDHW):
    x_BDHW = _attention(weights, f"{part}.mid.attn_1", _block(weights, f"{part}.mid.block_1", x_BDHW))
    return _block(weights, f"{part}.mid.block_2", x_BDHW)


def _block(weights, name, x_BDHW):
    y_BDHW = x_BDHW
    for n in (1, 2):
        y_BDHW = _conv(weights, f"{name}.conv{n}", functional.silu(_norm(weights, f"{name}.norm{n}", y_BDHW)))
    return y_BDHW + (
        x_BDHW if x_BDHW.shape == y_BDHW.shape else _conv(weights, f"{name}.nin_shortcut", x_BDHW)
    )


def _attention(weights, name, x_BDHW):
    qkv_BDn = _conv(weights, f"{name}.qkv", _norm(weights, f"{name}.norm", x_BDHW)).flatten(2)
    query_BDn, key_BDn, value_BDn = qkv_BDn.chunk(3, dim=1)
    shares_Bnn = (query_BDn.mT @ key_BDn / x_BDHW.shape[1] ** 0.5).softmax(dim=-1)
    return x_BDHW + _conv(weights, f"{name}.proj_out", (value_BDn @ shares_Bnn.mT).view_as(x_BDHW))


def _conv(weights, name, x_BDHW, stride=1):
    kernel = weights[f"{name}.weight"]
    padding = kernel.shape[-1] // 2 if stride == 1 else 0
    return functional.conv2d(x_BDHW, kernel, weights[f"{name}.bias"], stride, padding)


def _norm(weights, name, x_BDHW):
    return functional.group_norm(x_BDHW, 32, weights[f"{name}.weight"], weights[f"{name}.bias"], eps=1e-6)
