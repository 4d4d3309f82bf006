"""`nextscale.load`: from the name of a model to the loaded model."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from nextscale.infra import storage
from nextscale.jobs.fingerprints._shipped import find_shipped
from nextscale.pipelines.workspace._choose_model import home_of
from nextscale.pipelines.workspace.trained import find_trained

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
    if name is not None and place is None and _is_home(name):
        name, place = None, name
    trained = find_trained(place, name, stage, None if step is None else str(step))

    from nextscale.jobs.generation.model import Model  # loads torch, so errors in the name come first

    return Model(trained, device, dtype)


def _is_home(name: str) -> bool:
    if find_shipped(name) or home_of(name):
        return False
    return storage.is_remote(name) or Path(name, "recipes").expanduser().is_dir()
