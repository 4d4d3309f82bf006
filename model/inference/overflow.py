"""Fall back to float32 if a transformer overflows in float16, unless the user has asked for float16.

float16 ends at 65,504, which the activations of some language models exceed. An overflow makes all later
values infinite or NaN, so generation's check of the logits finds it.
"""

from __future__ import annotations

from collections.abc import Callable

import torch

from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.infra.notices import Notice, warn
from nextscale.model.inference.out_of_memory import within_memory
from nextscale.model.transformer.model import NextScaleTransformer

OVERFLOW_NOTICE = "the model overflows in float16, so it now uses float32, which is slower on this GPU"


def retry_in_fp32[R](model: NextScaleTransformer, work: Callable[[], R]) -> R:
    """Call `work`. If it finds values that are not finite in a float16 model, convert the model and retry.

    Raises:
        FloatingPointError: the values are not finite in another dtype, so the model has diverged.
        OutOfMemoryError: the model does not fit in float32.
    """
    try:
        return work()
    except FloatingPointError:
        if not is_fp16(model):
            raise
    # The traceback, which holds the work's tensors, is gone only outside the handler.
    convert_to_fp32(model)
    return work()


def convert_to_fp32(model: NextScaleTransformer) -> None:
    """Convert a model that has overflowed to float32 in place, with a notice.

    Raises:
        OutOfMemoryError: the model does not fit in float32.
    """
    what, fix = "use float32, which this model needs", "Set `device` to a larger GPU or to cpu"
    device = model.lm_head.weight.device
    try:
        within_memory(model.float, what, device, fix)
    except OutOfMemoryError:
        # Some weights are in float32 already, and a server goes on with this model. The GPU is too full to
        # convert them back there.
        model.cpu().half().to(device)
        raise
    warn(Notice(OVERFLOW_NOTICE))


def is_fp16(model: NextScaleTransformer) -> bool:
    """Return whether a model's weights are in float16."""
    return model.lm_head.weight.dtype == torch.float16


def has_infinite_weights(model: NextScaleTransformer) -> bool:
    """Return whether a weight was too large for the model's dtype, which converting back cannot repair."""
    return bool(torch.nn.utils.get_total_norm(model.parameters(), torch.inf).isinf())
