"""Compute the log-probabilities of images' codes under the distribution that `generate` samples from.

Guidance and temperature are part of that distribution: without them, the probabilities of most codes differ
by more than 20%. Only the first scales go through the model, so scoring them costs little, however large the
images are.

Shapes: B images, R rows of the pack, P codes of the scored scales, N codes of an image, V codes, E hidden
width.
"""

from __future__ import annotations

from collections.abc import Sequence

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
from nextscale.model.transformer.sequence.layout import ImagePart, Part, pack, position_count, with_begin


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

    They include the guidance and temperature of `sampling`.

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
    lengths = torch.tensor(schedule.lengths[:scored])
    documents: list[Sequence[Part]] = []
    weights_RP: list[Tensor] = []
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
            weight_K = torch.tensor([weights.get(branch, 0.0) for weights in by_scale])
            if weight_K.any():
                documents.append(with_begin([*seen, picture], model.config))
                weights_RP.append(weight_K.repeat_interleave(lengths))
                owners.append(number)
    used = sum(position_count(parts, model.config.context_mode) for parts in documents)
    batch, device = (
        pack(documents, model.config, -(-used // multiple) * multiple),
        model.visual_head.weight.device,
    )
    # Indexing with the mask itself would make the CPU wait for a GPU.
    places = copy_to_device((batch.scale_T > 0).nonzero()[:, 0], device)
    hidden_RPE = model.hidden(batch.to(device))[places].view(len(documents), -1, model.config.hidden)
    logits_RPV: Tensor = model.visual_head(hidden_RPE)[..., : model.config.codebook_size].float()
    weighted_RPV = logits_RPV * copy_to_device(torch.stack(weights_RP)[..., None], device)
    mixed_BPV = logits_RPV.new_zeros(len(contexts), *logits_RPV.shape[1:])
    mixed_BPV = mixed_BPV.index_add(0, copy_to_device(torch.tensor(owners), device), weighted_RPV)
    temperature_K = torch.tensor(
        [sampling.temperature_at(scale_progress(scale, total)) for scale in range(1, scored + 1)]
    )
    temperature_P1 = copy_to_device(temperature_K.repeat_interleave(lengths)[:, None], device)
    return (mixed_BPV / temperature_P1).log_softmax(-1)
