"""Compute the gradient of a tokenizer's losses over one worker's images, in micro-batches if necessary.

Shapes: B images of a worker, b images of a micro-batch, C channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext

import torch
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from nextscale.jobs.common.media.tensors import mixed_precision
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer.losses import PatchDiscriminator, TokenizerLoss, adversarial_loss


class GradientAccumulator:
    """The forward and backward pass of tokenizer training, which accumulates gradients over micro-batches.

    `adversarial` is the weight of the adversarial loss.
    """

    def __init__(self, losses: TokenizerLoss, adversarial: float) -> None:
        self._losses, self._adversarial = losses, adversarial
        self._shared: DistributedDataParallel | None = None

    def distribute(self) -> None:
        """Wrap the model in `DistributedDataParallel`, to average later gradients over all processes."""
        # Buffers are not broadcast, because each process keeps its own code usage counts.
        self._shared = DistributedDataParallel(self._losses, broadcast_buffers=False)

    def compute(
        self,
        images_BCHW: Tensor,
        schedule: ScaleSchedule,
        generator: Callable[[], torch.Generator],
        discriminator: PatchDiscriminator | None,
        at_once: int,
    ) -> tuple[dict[str, Tensor], Tensor]:
        """Backpropagate the losses of a batch, and return the losses by name and the reconstructions.

        The results equal those of one `TokenizerLoss` call on the whole batch.

        Args:
            generator: a function that returns a random generator in the same state at every call, so that the
                same scales are dropped for all images.
            at_once: the number of images per micro-batch. It affects only the rounding.
        """
        losses_of, device = self._shared or self._losses, images_BCHW.device
        if at_once >= len(images_BCHW):
            with mixed_precision(device):
                losses, decoded_BCHW = losses_of(images_BCHW, schedule, generator(), discriminator)
            torch.autograd.backward(losses["loss"])
            return losses, decoded_BCHW.detach()
        batches = torch.split(images_BCHW, at_once)
        sums: dict[str, Tensor] = {}
        if discriminator is not None:
            with mixed_precision(device):
                first_pass = [self._losses.reconstruct(one, schedule, generator()) for one in batches]
            adversarial, pull_BCHW = self._adversarial_gradient(discriminator, torch.cat(first_pass))
            del first_pass
            sums = {"loss": self._adversarial * adversarial, "adversarial": adversarial}
        decoded = []
        for number, images_bCHW in enumerate(batches):
            share, is_last = len(images_bCHW) / len(images_BCHW), number == len(batches) - 1
            with self._shared.no_sync() if self._shared and not is_last else nullcontext():
                with mixed_precision(device):
                    losses, decoded_bCHW = losses_of(images_bCHW, schedule, generator())
                total = share * losses["loss"]
                if discriminator is not None:
                    total = total + (decoded_bCHW * torch.split(pull_BCHW, at_once)[number]).sum()
                torch.autograd.backward(total)
            decoded.append(decoded_bCHW.detach())
            sums |= {name: sums.get(name, 0) + share * loss.detach() for name, loss in losses.items()}
        return {name: sums[name] for name in [*losses, *sums]}, torch.cat(decoded)

    def _adversarial_gradient(
        self, discriminator: PatchDiscriminator, decoded_BCHW: Tensor
    ) -> tuple[Tensor, Tensor]:
        """Return the adversarial loss, and its weighted gradient with respect to the reconstructions.

        The discriminator uses batch normalisation, so it must see all images at once.
        """
        with mixed_precision(decoded_BCHW.device):
            loss = adversarial_loss(discriminator, decoded_BCHW.requires_grad_())
        (pull_BCHW,) = torch.autograd.grad(self._adversarial * loss, decoded_BCHW)
        return loss.detach(), pull_BCHW
