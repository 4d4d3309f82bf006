"""`nextscale.load`: from the name of a model to the loaded model."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from nextscale.pipelines.workspace.resolve import find_model

if TYPE_CHECKING:
    import torch

    from nextscale.jobs.generation.model import Model


def load(
    model: str | os.PathLike[str] | None = None,
    *,
    home: str | os.PathLike[str] | None = None,
    stage: str | None = None,
    step: int | str | None = None,
    device: str | torch.device | None = None,
    dtype: str | torch.dtype | None = None,
) -> Model:
    """Load a model. No remote code is executed.

    Args:
        model: a shipped model, such as `builtin`; a folder that `nextscale export` wrote, or its name on
            Hugging Face; a home; or a model of a home, as `nextscale models` names it, also with `@step`.
            Default: the last one that the home has trained; if the default home has none, the default
            shipped model.
        home: a folder or `s3://bucket/prefix`. Default: `$NEXTSCALE_HOME`, else `./.nextscale`.
        stage: the home's training stage. Default: the last trained one.
        step: this step's checkpoint, also while the stage trains; the average of several, `"400+500"`; or
            `"best"`, the one with the lowest held-out loss.
        device: default: a GPU if there is one.
        dtype: `bfloat16`, `float16` or `float32`. Default: bfloat16 on a GPU that has it, else float32.

    Raises:
        UserError: there is no such model, its files are damaged, or it does not fit the device.
    """
    name, place = (None if one is None else os.fspath(one) for one in (model, home))
    trained = find_model(name, place, stage, None if step is None else str(step)).trained

    from nextscale.jobs.generation.model import Model  # loads torch, so errors in the name come first

    return Model(trained, device, dtype)
