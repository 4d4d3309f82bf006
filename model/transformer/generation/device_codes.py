"""Keep the codes of unfinished images on a GPU, so that the CPU waits for it only when an image is finished.

`Writer.take_codes` does the same work for one document whose codes are on the CPU.

Shapes: B documents, L codes of a scale, N codes so far, K scales so far, V codes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad

from nextscale.model.transformer.generation.writer import UnfinishedImage, Writer
from nextscale.model.transformer.sequence.layout import ImagePart


@dataclass(frozen=True)
class ImageOnDevice(ImagePart):
    """A generated image whose codes are also still on the GPU, from where a tokenizer can decode them."""

    codes_N: Tensor | None = field(default=None, init=False, repr=False)
    """The `targets` on the GPU. A copy from `dataclasses.replace` has None, since its codes may differ."""


def take_scale(
    writers: Sequence[Writer], codes_BL: Tensor, finite: Tensor, logits_BLV: Tensor | None, temperature: float
) -> None:
    """Append a scale's sampled codes to each document's image, and finish the images that are complete.

    Args:
        finite: a scalar that says whether the scale's logits were finite. It is read after the last scale.
        logits_BLV: the scale's logits, if a request wants its log-probabilities.

    Raises:
        FloatingPointError: the logits of a finished image were not finite at some scale.
    """
    codes_BN = torch.cat([torch.stack([writer.codes for writer in writers]), codes_BL], dim=1)
    scores_BL = None
    if logits_BLV is not None:  # Greedy decoding is top-1 sampling at a temperature of 1.
        scores_BL = (
            (logits_BLV / (temperature or 1.0)).log_softmax(-1).gather(-1, codes_BL[..., None])[..., 0]
        )
    complete = []
    for number, (writer, codes_N) in enumerate(zip(writers, codes_BN, strict=True)):
        image = writer.image
        assert image is not None
        if scores_BL is not None and image.scale <= writer.request.scored_scales:
            image.log_probabilities.append(scores_BL[number])
        image.codes_N, image.scale = codes_N, image.scale + 1
        image.finite.append(finite)
        if image.scale > writer.scales:
            complete.append((writer, image))
    if complete:
        _finish_images(*zip(*complete, strict=True))


def _finish_images(writers: Sequence[Writer], images: Sequence[UnfinishedImage]) -> None:
    """Copy the codes and log-probabilities of images to the CPU. The images were sampled in one batch."""
    schedule, has_failed_K = images[0].schedule, ~torch.stack(images[0].finite)
    codes_BN = torch.stack([image.codes_N for image in images])
    codes_BN = pad(codes_BN, (0, schedule.tokens - codes_BN.shape[1]))
    copied = torch.cat([has_failed_K.long(), codes_BN.flatten()]).cpu().numpy()
    failures_K, all_codes = np.split(copied, [len(has_failed_K)])
    if failures_K.any():
        raise report_divergence(f"at scale {failures_K.argmax() + 1}")
    scored = [scores_L for image in images for scores_L in image.log_probabilities]
    all_scores = torch.cat(scored).cpu().numpy() if scored else np.empty(0, np.float32)
    ends_B = np.cumsum([sum(map(len, image.log_probabilities)) for image in images])
    on_cpu = zip(all_codes.reshape(codes_BN.shape), np.split(all_scores, ends_B[:-1]), strict=True)
    for writer, codes_N, (codes, scores) in zip(writers, codes_BN, on_cpu, strict=True):
        scales = writer.scales if writer.skipped_scales else None
        part = ImageOnDevice(schedule, codes, codes, True, scales, scores if len(scores) else None)
        object.__setattr__(part, "codes_N", codes_N)
        writer.end_image(part)


def report_divergence(where: str) -> FloatingPointError:
    """Build the error for logits that are not finite. `where` names the step, such as `at scale 2`."""
    return FloatingPointError(f"the model's logits are not finite {where}; has training diverged?")
