"""Convert frozen networks in place to the forms in which a CPU runs them fastest."""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch
from torch import nn

from nextscale.model.winograd import WinogradConv2d

if TYPE_CHECKING:
    from nextscale.model.tokenizer import ImageTokenizer


def convert_to_bf16(network: nn.Module) -> None:
    """Store the weights of a network's linear and convolutional layers in bf16, for use under autocast.

    Autocast would otherwise convert them again for every batch. Norms and embeddings stay in fp32.
    """
    for layer in network.modules():
        if type(layer) in (nn.Linear, nn.Conv2d):
            layer.to(torch.bfloat16, memory_format=torch.channels_last)  # type: ignore[call-overload]


def convert_tokenizer(tokenizer: ImageTokenizer, in_bf16: bool, fast_kernels: bool) -> None:
    """Convert an image tokenizer's networks to bf16, or a published autoencoder to faster fp32 convolutions.

    The quantiser is left as it is. Both forms use the channels-last memory format, because oneDNN would
    otherwise reorder the feature maps before and after every convolution.
    """
    networks = [network for network in tokenizer.children() if network is not tokenizer.quantizer]
    if in_bf16 or (fast_kernels and tokenizer.config.autoencoder):
        for network in networks:
            network.to(torch.bfloat16 if in_bf16 else torch.float32, memory_format=torch.channels_last)  # type: ignore[call-overload]
            if not in_bf16:
                _use_winograd(network)


def _use_winograd(module: nn.Module) -> None:
    for name, child in list(module.named_children()):
        if isinstance(child, nn.Conv2d) and WinogradConv2d.suits(child):
            module.add_module(name, WinogradConv2d(child))
        elif not isinstance(child, WinogradConv2d):
            _use_winograd(child)
