"""Find what a training with `resume_from` inherits from the training whose checkpoint it goes on from."""

from __future__ import annotations

from typing import Any

from nextscale.assets.home import adopted_outputs
from nextscale.assets.home.history.origins import Origin, content_hash_at, find_origin, origin_of
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting.run_files import name_of

_FIXED = ("start_from", "trainable", "lora", "optimizer")
"""The stage settings that determine which tensors a checkpoint has, and what its frozen weights are."""


def find_inherited_inputs(project: Project, place: Place) -> dict[str, list[str]]:
    """Return the previous stage of the training that `resume_from` leads back to, as an input of the job.

    That stage supplies the frozen weights, which checkpoints lack. The result is empty without `resume_from`.

    Raises:
        UserError: the resumed training is unknown, or had another model or tokenizer.
    """
    name = place.asset.key.removeprefix("training/")
    stage = project.recipe.stages.get(name)
    if stage is None or (run := stage.locate_resumed_run(place.folder)) is None:
        return {}
    key = f"stages.{name}.resume_from"
    fix = f"To train from step 1: nextscale run --set {key}=null"
    origin = find_origin(project, run)
    if origin and origin.version != adopted_outputs.VERSION:
        then, now = (
            _list_fixed(project, one) for one in (origin, origin_of(place, project.recipe, project.home))
        )
        if changed := [what for what in then if then[what] != now[what]]:
            raise UserError(f"{name_of(run)} was trained with another {changed[0]}", key, fix)
    seen = set()
    while origin and (earlier := origin.settings.get("stage", {}).get("resume_from")) and earlier not in seen:
        seen.add(earlier)
        origin = find_origin(project, place.asset.folder(project.home, None, earlier.partition("@")[0]))
    if origin is None:
        raise UserError(f"the home has no record of {name_of(run)}", key, fix)
    return {
        asset: [storage.join(project.home, one) for one in folders]
        for asset, folders in origin.inputs.items()
        if asset.startswith("training/")
    }


def _list_fixed(project: Project, origin: Origin) -> dict[str, Any]:
    """Return the values that must not change within a training, by the name that an error gives them."""
    return {
        "image tokenizer": [
            content_hash_at(project, one) for one in origin.inputs.get("tokenizer/joint", ())
        ],
        "`model` section": origin.settings.get("model"),
        **{f"`{key}`": origin.settings.get("stage", {}).get(key) for key in _FIXED},
    }
