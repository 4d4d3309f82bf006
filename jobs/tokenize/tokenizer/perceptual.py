"""Compute LPIPS, the distance between two images in the features of VGG-16 (Zhang et al. 2018).

Shapes: B batch, 3 channels, H W pixels.
"""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Self

from torch import Tensor, nn
from torchmetrics.functional.image.lpips import _NoTrainLpips

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.state_dicts import StateDict, load_weights
from nextscale.jobs.common.models.torch_files import read_torch_file
from nextscale.jobs.tokenize.tokenizer.no_init import NoInit

LEAST_SIDE = 16
"""The minimum image side for LPIPS, in pixels. VGG-16's four poolings reduce it to one pixel."""

VGG16_URL = "https://download.pytorch.org/models/vgg16-397923af.pth"
"""The download URL of torchvision's `VGG16_Weights.IMAGENET1K_V1`."""

_WHERE = "tokenizer.vgg16"
_FIX = "Use a local file with torchvision's vgg16-397923af.pth, or set losses.perceptual to 0"


class Lpips(nn.Module):
    """The LPIPS perceptual distance with torchmetrics' VGG-16 and linear weights, as a loss and as a metric.

    The module stays in evaluation mode, and gradients flow only to the images. Its fixed weights are
    non-persistent buffers. No optimizer, checkpoint or process group sees them, but they still move with
    `to`.
    """

    def __init__(self, features: StateDict) -> None:
        """Build LPIPS from torchvision's VGG-16 state dict, using only its `features.*` keys."""
        super().__init__()
        # `features` replaces the initial weights. Initialising them and VGG's classifier would take seconds.
        with NoInit():
            self._net = _NoTrainLpips(net="vgg", pnet_rand=True, pretrained=False)
        # torchmetrics would pass this file to `torch.load`, which refuses its old format.
        linear = read_torch_file(Path(inspect.getfile(_NoTrainLpips)).parent / "lpips_models/vgg.pth")
        self._net.load_state_dict(linear, strict=False)
        _fill(self._net, features)
        for part in self._net.modules():
            for name, weight in list(part.named_parameters(recurse=False)):
                delattr(part, name)
                part.register_buffer(name, weight.detach(), persistent=False)

    @classmethod
    def load(cls, file: str | None, where: str = _WHERE, fix: str = _FIX) -> Self:
        """Build LPIPS with VGG-16 weights from a local torchvision state dict, torch's cache or a download.

        Raises:
            UserError: the file does not exist, cannot be downloaded, or holds other weights. The message
                lists missing keys. In the error, `where` is the setting that names the file, and `fix` is the
                advice.
        """
        try:
            return cls(load_weights(file, VGG16_URL, where, fix))
        except ValueError as error:
            raise UserError(str(error), file or VGG16_URL, fix) from error

    def forward(self, images_BCHW: Tensor, reconstructions_BCHW: Tensor) -> Tensor:
        """Return the LPIPS distance [B] between each pair of images in [-1, 1]. It is 0 for equal images.

        Raises:
            ValueError: the shapes differ, or a side has fewer than LEAST_SIDE pixels.
        """
        shape, other = tuple(images_BCHW.shape), tuple(reconstructions_BCHW.shape)
        if shape != other or len(shape) != 4 or shape[1] != 3 or min(shape[2:]) < LEAST_SIDE:
            raise ValueError(
                f"LPIPS compares images [batch, 3, height, width] of {LEAST_SIDE} pixels per side or more, "
                f"got {shape} and {other}"
            )
        distances_B111: Tensor = self._net(images_BCHW, reconstructions_BCHW)
        return distances_B111.flatten()


def _fill(net: _NoTrainLpips, features: StateDict) -> None:
    """Copy VGG-16's convolution weights from torchvision's state dict into torchmetrics' LPIPS network.

    torchmetrics names the layers by slice, such as `slice2.5` for `features.5`.

    Raises:
        ValueError: weights are missing or have the wrong shape. The message names them.
    """
    wanted = {f"features.{name.split('.', 1)[1]}": weight for name, weight in net.net.named_parameters()}
    wrong = [n for n, weight in wanted.items() if n not in features or features[n].shape != weight.shape]
    if wrong:
        shown = ", ".join(wrong[:3]) + (f" and {len(wrong) - 3} more" if len(wrong) > 3 else "")
        raise ValueError(f"not VGG-16's weights: {shown} missing or of the wrong shape")
    for name, weight in wanted.items():
        weight.data.copy_(features[name])
