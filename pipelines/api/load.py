"""Implement `nextscale.load`, which finds a model by its name and loads it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from nextscale.pipelines.workspace.models.resolve import find_model

if TYPE_CHECKING:
    import torch

    from nextscale.model.inference.model import Model


def load(
    model: str | os.PathLike[str] | None = None,
    *,
    home: str | os.PathLike[str] | None = None,
    stage: str | None = None,
    step: int | str | None = None,
    device: str | torch.device | None = None,
    dtype: str | torch.dtype | None = None,
) -> Model:
    """Load a shipped, exported or locally trained model for generation. No remote code is executed.

    Args:
        model: a shipped model, such as `builtin`; a folder that `nextscale export` wrote, or its name on
            Hugging Face; a home; or a model in a home, as `nextscale models` names it, optionally with
            `@step`. Default: the home's current model. If the default home has none, the
            default shipped model.
        home: a folder or `s3://bucket/prefix`. Default: `$NEXTSCALE_HOME`, else `./.nextscale`.
        stage: the training stage whose model to load from the home. Default: that of the current model.
        step: the checkpoint to load, which also works while the stage trains. Give a step; several steps to
            average, as in `"400+500"`; or `"best"` for the lowest held-out loss.
        device: the torch device, such as `cpu`, `cuda:1` or `mps`. Default: a CUDA GPU if there is one.
        dtype: `bfloat16`, `float16` or `float32`. Default: bfloat16 on a GPU that supports it, float16 on a
            T4 or V100 unless the model overflows, else float32.

    Raises:
        UserError: there is no such model or device, the model's files are damaged, or it does not fit the
            device.
    """
    if device is not None or dtype is not None:
        # Finding a model may download it, so a wrong device or dtype is reported first.
        from nextscale.model.inference.device import choose_device, choose_dtype

        device = choose_device(device)
        dtype = None if dtype is None else choose_dtype(dtype, device)
    name, place = (None if one is None else os.fspath(one) for one in (model, home))
    trained = find_model(name, place, stage, None if step is None else str(step)).trained

    # This import loads torch. It comes last, so that a wrong name is reported without that delay.
    from nextscale.model.inference.model import Model

    return Model(trained, device, dtype)
