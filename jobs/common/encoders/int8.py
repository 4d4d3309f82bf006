"""Quantise linear layers to 8-bit matrix multiplication, for inference on x86 CPUs.

Inputs are quantised token by token, and weights row by row. A few input channels of a transformer are far
larger than the rest, so part of their range is moved into the weights (SmoothQuant, arXiv 2211.10438).

Shapes: M tokens, I input channels, O output channels.
"""

from __future__ import annotations

import platform
from collections.abc import Callable

import torch
from PIL import Image
from torch import Tensor, nn

_WEIGHT_LEVELS = 63
"""The largest magnitude of a quantised weight.

Weights have only 7 bits, because without VNNI the sum of two products must fit in 16 bits.
"""

_INPUT_LEVELS = 255
_TINY = 1e-5


@torch.no_grad()
def quantize(module: nn.Module, run: Callable[[], object]) -> None:
    """Replace a module's linear layers with int8 versions, in place.

    `run` must call the module on sample inputs, which calibrate the range of each layer's inputs. The second
    layer of each feed-forward block is not quantised, because its sparse inputs would cause most of the
    error.

    Raises:
        ValueError: this machine cannot run the int8 layers.
    """
    if platform.machine() != "x86_64" or not hasattr(torch.ops.onednn, "qlinear_prepack"):
        raise ValueError("precision int8 needs an x86-64 CPU")
    layers = {
        layer: name
        for name, layer in module.named_modules()
        if isinstance(layer, nn.Linear) and layer.in_features <= layer.out_features
    }
    largest = {layer: torch.zeros(layer.in_features) for layer in layers}

    def observe(layer: nn.Linear, inputs: tuple[Tensor]) -> None:
        largest[layer] = largest[layer].maximum(inputs[0].abs().flatten(0, -2).amax(dim=0))

    for layer in layers:
        layer.register_forward_pre_hook(observe)
    run()
    for layer, name in layers.items():
        module.set_submodule(name, _Int8Linear(layer, largest[layer]))


def probe_images() -> list[Image.Image]:
    """Generate two fixed images with edges, gradients, flat areas and noise, to calibrate quantisation."""
    fractal = Image.effect_mandelbrot((256, 256), (-2.0, -1.2, 1.0, 1.2), 40)
    colourful = Image.merge("RGB", [fractal, Image.linear_gradient("L"), Image.radial_gradient("L")])
    noise_HWC = torch.randint(256, (24, 24, 3), dtype=torch.uint8, generator=torch.Generator().manual_seed(0))
    on_white = Image.new("RGB", colourful.size, "white")
    on_white.paste(Image.fromarray(noise_HWC.numpy()).resize((160, 160)), (48, 48))
    return [colourful, on_white]


class _Int8Linear(nn.Module):
    def __init__(self, layer: nn.Linear, largest_I: Tensor) -> None:
        super().__init__()
        # A channel that is near zero for the calibration images may be larger for other inputs.
        largest_I = largest_I.clamp_min(largest_I.mean()).clamp_min(_TINY)
        smoothing_I = (largest_I / layer.weight.abs().amax(dim=0).clamp_min(_TINY)).sqrt()
        weight_OI = layer.weight * smoothing_I
        self._shrink_I = 1 / smoothing_I
        self._step_O = weight_OI.abs().amax(dim=1).clamp_min(_TINY) / _WEIGHT_LEVELS
        levels_OI = (weight_OI / self._step_O[:, None]).round()
        self._packed = torch.ops.onednn.qlinear_prepack(levels_OI.to(torch.int8), None)
        self._zero_O = torch.zeros(layer.out_features, dtype=torch.int64)
        self._sum_O = levels_OI.sum(dim=1) * self._step_O
        self._bias_O = torch.zeros(layer.out_features) if layer.bias is None else layer.bias.detach()

    def forward(self, inputs: Tensor) -> Tensor:
        inputs_MI = inputs.flatten(0, -2) * self._shrink_I
        low_M1 = inputs_MI.amin(dim=1, keepdim=True)
        step_M1 = (inputs_MI.amax(dim=1, keepdim=True) - low_M1).clamp_min(_TINY) / _INPUT_LEVELS
        levels_MI = inputs_MI.sub_(low_M1 - step_M1 / 2).mul_(1 / step_M1).to(torch.uint8)
        # The kernel supports only one scale for all inputs. It is given 1, and each token's scale is applied
        # afterwards.
        weight = (self._packed, self._step_O, self._zero_O)
        products_MO: Tensor = torch.ops.onednn.qlinear_pointwise(
            levels_MI, 1.0, 0, *weight, None, 1.0, 0, torch.float32, "none", [], ""
        )
        outputs_MO = products_MO.mul_(step_M1).addcmul_(low_M1, self._sum_O).add_(self._bias_O)
        return outputs_MO.view(*inputs.shape[:-1], -1)
