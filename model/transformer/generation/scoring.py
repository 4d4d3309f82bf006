"""Compute the log-probabilities of images' codes under the distribution that `generate` samples from.

Guidance and temperature are part of that distribution: without them, the probabilities of most codes differ
by more than 20%. Only the first scales go through the model, so scoring them costs little, however large the
images are.

Guidance and temperature are linear in the logits, and the head is linear. They are therefore applied to the
hidden states, so that the head runs once for each image and not for each branch of the guidance.

Shapes: B images, R rows of the pack, P codes of the scored scales, K scored scales, N codes of an image, V
codes, E hidden width.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.sampling_options import Branch, scale_progress
from nextscale.model.transformer.generation.writer import has_images
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.decoder import DecoderInputs
from nextscale.model.transformer.sequence.layout import (
    ImagePart,
    PackedBatch,
    Part,
    pack,
    position_count,
    with_begin,
)


@dataclass(frozen=True)
class ScoredImages:
    """The first scales of images as a pack on a model's device, with one row for each branch of guidance."""

    batch: PackedBatch
    places_RP: Tensor
    """The positions in the pack that predict codes."""
    factors_RP1: Tensor
    """Each row's guidance weight, divided by the temperature."""
    owners_R: Tensor
    """The image to which each row belongs."""
    images: int

    def compute_logits(self, model: NextScaleTransformer, inputs: DecoderInputs | None = None) -> Tensor:
        """Return the logits [B, P, V] from which a model samples, in the dtype that it computes in.

        `inputs` is the result of the model's `prepare_inputs` for `batch`, if the caller already has it.
        """
        hidden_TE: Tensor = model.model(*inputs or model.prepare_inputs(self.batch))
        hidden_RPE = hidden_TE.index_select(0, self.places_RP.flatten()).view(*self.places_RP.shape, -1)
        weighted_RPE = hidden_RPE * self.factors_RP1
        zeros_BPE = weighted_RPE.new_zeros(self.images, *weighted_RPE.shape[1:])
        return model.code_logits(zeros_BPE.index_add_(0, self.owners_R, weighted_RPE).to(hidden_TE.dtype))


def code_log_probabilities(
    model: NextScaleTransformer,
    contexts: Sequence[Sequence[Part]],
    codes_BN: npt.NDArray[np.integer],
    schedule: ScaleSchedule,
    sampling: SamplingOptions,
    scales: int | None = None,
    multiple: int = 1,
) -> Tensor:
    """Return fp32 log-probabilities [B, P, V] over the codebook at each position of images' first scales.

    They include the guidance and temperature of `sampling`. `lay_out_images` describes the arguments.
    """
    scored = lay_out_images(model, contexts, codes_BN, schedule, sampling, scales, multiple)
    return scored.compute_logits(model).log_softmax(-1, dtype=torch.float32)


def lay_out_images(
    model: NextScaleTransformer,
    contexts: Sequence[Sequence[Part]],
    codes_BN: npt.NDArray[np.integer],
    schedule: ScaleSchedule,
    sampling: SamplingOptions,
    scales: int | None = None,
    multiple: int = 1,
) -> ScoredImages:
    """Pack generated images for scoring by a model, or by another model of the same configuration.

    Args:
        contexts: the prompt from which each image was generated, as parts with `loss=False`.
        codes_BN: the images' codes. The codes of scales that are not scored are ignored.
        scales: the number of coarsest scales to score. None scores all.
        multiple: the pack is padded to a multiple of this, so that kernels are compiled for few lengths.

    Raises:
        ValueError: `sampling` excludes codes (see `keeps_all_codes`), whose probability would be 0.
    """
    if not sampling.keeps_all_codes:
        raise ValueError(
            "log-probabilities need top_k 0 and top_p 1, and a temperature above 0: "
            "otherwise some codes can never be sampled"
        )
    total, scored = len(schedule.grids), scales or len(schedule.grids)
    documents: list[Sequence[Part]] = []
    weights_RK: list[list[float]] = []
    owners: list[int] = []
    for number, (context, codes_N) in enumerate(zip(contexts, codes_BN, strict=True)):
        picture = ImagePart(schedule, codes_N, codes_N, scales=scored)
        by_scale = [sampling.branch_weights(s, total, has_images(context)) for s in range(1, scored + 1)]
        seen_by: dict[Branch, Sequence[Part]] = {
            "everything": context,
            "images": [part for part in context if isinstance(part, ImagePart)],
            "nothing": [],
        }
        for branch, seen in seen_by.items():
            weight_K = [weights.get(branch, 0.0) for weights in by_scale]
            if any(weight_K):
                documents.append(with_begin([*seen, picture], model.config))
                weights_RK.append(weight_K)
                owners.append(number)
    used = sum(position_count(parts, model.config.context_mode) for parts in documents)
    batch, device = pack(documents, model.config, used + -used % multiple), model.visual_head.weight.device
    temperature_K = [sampling.temperature_at(scale_progress(scale, total)) for scale in range(1, scored + 1)]
    factors_RP = np.repeat(np.divide(weights_RK, temperature_K), schedule.lengths[:scored], axis=1)
    return ScoredImages(
        batch.to(device),
        # Indexing with the mask itself would make the CPU wait for a GPU.
        copy_to_device((batch.scale_T > 0).nonzero().view(len(documents), -1), device),
        copy_to_device(torch.tensor(factors_RP[..., None], dtype=torch.float32), device),
        copy_to_device(torch.tensor(owners), device),
        len(contexts),
    )
