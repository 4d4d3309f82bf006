"""Encode images into codes, in batches whose shape does not depend on the other images of a tar.

Floating-point sums depend on the batch size, the number of threads and the device, and a single changed bit
can select a different code. By default, a CPU therefore encodes each image alone, on one thread. Otherwise,
images of one schedule are encoded in batches of a fixed size, and the last batch is padded with repeats. The
images of a batch do not affect each other. A worker on a GPU chooses that size once for each schedule, by the
card and its free memory. On a GPU the encoders multiply in half precision, while the quantiser always works
in float32.

Shapes: B batch, V views, H W pixels, N tokens of an image.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.jobs.common.runtime.attempts import die
from nextscale.jobs.common.runtime.batch_runner import Network, Runner, resolve_device, round_down_batch
from nextscale.jobs.tokenize.extract.prepare import Picture
from nextscale.jobs.tokenize.extract.settings import Device, Views
from nextscale.jobs.tokenize.extract.views import canvas, encode_views
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig

COMPUTE_TOKENS: dict[Device, int] = {"cpu": 1, "cuda": 32768}
"""The maximum number of image tokens in a default batch on each device. A batch has at least one image.

A large card multiplies its number. The resulting codes depend on these numbers.
"""

MAX_BATCH_IMAGES = 16
"""The maximum number of images in a default batch.

Each aspect ratio in a tar wastes half a batch on padding, on average, and a tar often has only 64 images. A
large card doubles the number for squares, because most recipes crop all images to that ratio.
"""

_FEATURE_MAPS = 5.5
"""An encoder's peak memory, as a multiple of its first feature map in fp32."""

AS_IT_IS = Correction(probability=0)
"""The setting that turns self-correction off, for images that are only read and not predicted.

An edit must start from the true image, and an answer must be about the true image.
"""

BatchSize = Callable[[ScaleSchedule], int]


@dataclass(frozen=True)
class Codes:
    """The target and input code indices of an image: [N] each, or [V, N] for an image with several views."""

    targets: npt.NDArray[np.uint16]
    inputs: npt.NDArray[np.uint16]


def batch_size(device: Device, card_factor: int = 1) -> BatchSize:
    """Return a function that gives the default number of images per batch for a schedule on this device.

    The number is a power of two, so that it divides the usual sizes of tars, also after it is halved.
    `card_factor` is that of the `Runner`.
    """

    def choose(schedule: ScaleSchedule) -> int:
        images = MAX_BATCH_IMAGES * (2 if card_factor > 1 and schedule.width == schedule.height else 1)
        return round_down_batch(min(images, card_factor * COMPUTE_TOKENS[device] // schedule.tokens))

    return choose


def estimate_image_bytes(config: TokenizerConfig, schedule: ScaleSchedule) -> int:
    """Estimate the peak memory that each image of a batch takes in a tokenizer's encoder."""
    pixels = schedule.width * schedule.height * (config.cnn_stride / config.stride) ** 2
    return int(_FEATURE_MAPS * torch.float32.itemsize * config.encoder_channels * pixels)


def bucketed[P: Picture](pictures: Iterable[P], size: BatchSize) -> Iterator[list[P]]:
    """Group images into batches with the same schedule, self-correction and views.

    Each batch is yielded as soon as it is full, and the incomplete batches are yielded last.
    """
    buckets: dict[tuple[ScaleSchedule, bool, Views | None], list[P]] = {}
    for picture in pictures:
        key = (picture.schedule, picture.predicted, picture.views)
        bucket = buckets.setdefault(key, [])
        bucket.append(picture)
        if len(bucket) >= size(picture.schedule):
            yield buckets.pop(key)
    yield from buckets.values()


class PictureEncoder:
    """A batched image encoder, which computes for each image what `ImageTokenizer.encode_corrected` does.

    Predicted images get self-correction (paper 2.2). Images that are only read do not.

    Args:
        size: the number of images per batch. The default is `batch_size`, or less if a GPU lacks the memory.
        views: the recipe's views, whose enlarged images take more memory.
    """

    def __init__(
        self,
        tokenizer: ImageTokenizer,
        correction: Correction,
        device: Device,
        size: BatchSize | None = None,
        runner: Runner | None = None,
        views: Views | None = None,
    ) -> None:
        if resolve_device(device, "tokens.device") == "cuda":
            torch.backends.cudnn.deterministic = True
            torch.backends.cudnn.benchmark = False
        self._runner = runner or Runner(device, section="tokens")
        self._tokenizer = self._runner.prepare_tokenizer(tokenizer)
        self._correction = correction
        self._device, self.on_gpu = device, self._runner.on_gpu
        self._given_size, self._views = size, views
        self._networks: dict[ScaleSchedule, Network] = {}
        self.size: BatchSize = lambda schedule: self._runner.batch_size(self._network(schedule))

    def encode(
        self, pictures: Sequence[Picture], seeds: Sequence[int]
    ) -> list[tuple[Codes | Exception, int]]:
        """Encode a batch of images. Return each image's codes or exception, with its number of attempts.

        If the batch fails, each image is tried again alone.

        Args:
            pictures: a batch from `bucketed`, with at most `size` images for its schedule.
            seeds: one seed per image, for the sampling in self-correction.

        Raises:
            UserError: memory ran out, which is not the fault of any image.
        """
        try:
            return [(codes, 1) for codes in self._encode(pictures, seeds)]
        except UserError:
            raise
        except Exception:
            return [
                (self._encode_alone(picture, seed), 2) for picture, seed in zip(pictures, seeds, strict=True)
            ]

    def _encode_alone(self, picture: Picture, seed: int) -> Codes | Exception:
        try:
            return self._encode([picture], [seed])[0]
        except UserError:
            raise
        except Exception as error:
            return error

    @torch.inference_mode()
    def _encode(self, pictures: Sequence[Picture], seeds: Sequence[int]) -> list[Codes]:
        """Encode images in a batch padded to full size. A device error ends the worker instead of raising."""
        schedule = pictures[0].schedule
        given = list(zip(pictures, seeds, strict=True))
        filled = given + given[-1:] * (self.size(schedule) - len(given))
        try:
            return list(islice(self._runner.over(filled, self._network(schedule)), len(given)))
        except torch.AcceleratorError:
            # After such an error the device is unusable in this process, so a new worker must take over.
            die()

    def _network(self, schedule: ScaleSchedule) -> Network:
        if schedule not in self._networks:
            size = (self._given_size or self._fit_size)(schedule)
            self._networks[schedule] = Network(
                self._forward, finish=_as_codes, cpu_batch=size, gpu_batch=size
            )
        return self._networks[schedule]

    def _fit_size(self, schedule: ScaleSchedule) -> int:
        """Return the default batch size for a schedule, halved until a batch fits in a GPU's free memory."""
        size = batch_size(self._device, self._runner.card_factor)(schedule)
        if not self.on_gpu:
            return size
        image_bytes = estimate_image_bytes(self._tokenizer.config, canvas(schedule, self._views))
        return min(size, round_down_batch(self._runner.read_free_bytes() // image_bytes))

    def _forward(self, batch: list[tuple[Picture, int]]) -> tuple[Tensor, Tensor]:
        first = batch[0][0]
        pixels_B3HW = to_pixels([picture.pixels_HW3 for picture, _ in batch], self._device)
        generators = [torch.Generator().manual_seed(seed) for _, seed in batch]
        correction = self._correction if first.predicted else AS_IT_IS
        if first.views:
            return encode_views(
                self._tokenizer, pixels_B3HW, first.schedule, first.views, correction, generators
            )
        return self._tokenizer.encode_corrected(pixels_B3HW, first.schedule, correction, generators)


def _as_codes(found: tuple[Tensor, Tensor]) -> Iterator[Codes]:
    # Targets and inputs travel together, because each copy from a GPU waits for it.
    return map(Codes, *torch.stack(found).cpu().numpy().astype(np.uint16), strict=False)


def to_pixels(pictures: Sequence[npt.NDArray[np.uint8]], device: Device) -> Tensor:
    """Convert uint8 images of one size to a tensor [B, 3, H, W] in [-1, 1] on the device.

    The pixels are transferred as bytes, which takes a quarter of the bandwidth of floats.
    """
    pixels_BHW3 = Runner(device).upload(torch.from_numpy(np.stack(pictures)))
    return (pixels_BHW3.permute(0, 3, 1, 2).float() / 127.5 - 1).contiguous()
