"""LPIPS, the distance between two pictures in the features of VGG-16 (Zhang et al. 2018).

Shapes: B batch, 3 channels, H W pixels.
"""

from __future__ import annotations

from typing import Self

from torch import Tensor, nn
from torchmetrics.functional.image.lpips import _NoTrainLpips

from nextscale.infra.errors import UserError
from nextscale.jobs.models.state_dicts import StateDict as StateDict
from nextscale.jobs.models.state_dicts import load_weights as load_weights
from nextscale.jobs.tokenizer.no_init import NoInit

LEAST_SIDE = 16
"""Pixels per side that VGG-16's four poolings reduce to one."""

VGG16_URL = "https://download.pytorch.org/models/vgg16-397923af.pth"
"""torchvision's `VGG16_Weights.IMAGENET1K_V1`."""

_WHERE = "tokenizer.vgg16"
_FIX = "Use a local file with torchvision's vgg16-397923af.pth, or set losses.perceptual to 0"


class Lpips(nn.Module):
    """LPIPS with torchmetrics' VGG-16 and linear weights, as a loss to train on and a figure to report.

    It stays in evaluation mode; gradients flow to the pictures. Its fixed weights are non-persistent buffers,
    so no optimizer, checkpoint or process group sees them, yet they move with `to`.
    """

    def __init__(self, features: StateDict) -> None:
        """`features`: torchvision's VGG-16 state dict; only its keys that start with `features.` are used."""
        super().__init__()
        # `features` replaces the initial weights. Drawing them, and those of VGG's classifier, takes seconds.
        with NoInit():
            self._net = _NoTrainLpips(net="vgg", pnet_rand=True)
        _fill(self._net, features)
        for part in self._net.modules():
            for name, weight in list(part.named_parameters(recurse=False)):
                delattr(part, name)
                part.register_buffer(name, weight.detach(), persistent=False)

    @classmethod
    def load(cls, file: str | None, where: str = _WHERE, fix: str = _FIX) -> Self:
        """Load VGG-16 from a local file with torchvision's state dict, from torch's cache or by download.

        Raises:
            UserError: the file does not exist, cannot be downloaded, or holds other weights; the message
                names missing keys. `where` is the setting that names the file, and `fix` says what else
                can be done.
        """
        try:
            return cls(load_weights(file, VGG16_URL, where, fix))
        except ValueError as error:
            raise UserError(str(error), file or VGG16_URL, fix) from error

    def forward(self, images_BCHW: Tensor, reconstructions_BCHW: Tensor) -> Tensor:
        """The distance between each pair of pictures in [-1, 1]: [B], 0 for equal ones.

        Raises:
            ValueError: shapes differ, or a side has fewer than LEAST_SIDE pixels.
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
    """Copy VGG-16's convolutions; torchmetrics names them by slice, `slice2.5` for `features.5`.

    Raises:
        ValueError: some are missing or have another shape; the message names them.
    """
    wanted = {f"features.{name.split('.', 1)[1]}": weight for name, weight in net.net.named_parameters()}
    wrong = [n for n, weight in wanted.items() if n not in features or features[n].shape != weight.shape]
    if wrong:
        shown = ", ".join(wrong[:3]) + (f" and {len(wrong) - 3} more" if len(wrong) > 3 else "")
        raise ValueError(f"not VGG-16's weights: {shown} missing or of the wrong shape")
    for name, weight in wanted.items():
        weight.data.copy_(features[name])
