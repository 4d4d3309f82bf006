"""Show the curated data as a model read it, through a snapshot whose stages have that model's outputs."""

from __future__ import annotations

from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.pipelines.pages.common.home_models import find_home_model, open_for_request
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.workspace.models.model_data import PackedData, find_packed_data
from nextscale.pipelines.workspace.models.stored_model import StoredModel


def find_phase(home: Snapshot, name: str) -> StoredModel:
    """Find a model or checkpoint by name. A step from before a change of data gives the earlier training."""
    model = find_home_model(open_for_request(home), name, finished=False)
    earlier = (one for one in model.phases()[:-1] if model.step and max(model.step) <= max(one.step))
    return replace(next(earlier, model), step=model.step)


def require_data(model: StoredModel, data: PackedData | None) -> PackedData:
    """Return a model's data, or raise a `UserError` if it is None."""
    if data is None:
        raise UserError(f"{model.title} has no stored packs or curated data", "model", "Choose another model")
    return data


def view_as_model(home: Snapshot, name: str) -> Snapshot:
    """Return a snapshot with the curation stages of a model's data. Without a name, return `home` itself.

    Today's takedowns apply to it.

    Raises:
        UserError: there is no such model, or its data is no longer stored.
    """
    if not name:
        return home
    if name not in home.model_snapshots:
        model = find_phase(home, name)
        name, stages = model.name, dict[str, Stage]()  # A name that a user gave can move to another model.
        curated = require_data(model, find_packed_data(model.workspace, model.packs)).curated
        for place in curated:
            stages.setdefault(place.asset.key, Stage(place.asset, [], {}))
        for place in sorted(curated, key=lambda one: (len(one.partition or ""), one.partition or "")):
            assert place.manifest is not None
            made = Made(place.folder, place.manifest.hash, place.asset, place.partition, place.manifest, name)
            stages[place.asset.key].outputs[place.partition] = made
        home.model_snapshots[name] = replace(home, stages=stages)
    return home.model_snapshots[name]


def find_read_stage(home: Snapshot, shown: Snapshot, key: str) -> Stage:
    """Return the stage of a model's snapshot for an asset key of the current data or of the model's own.

    For a stage with documents, this is the one that the model read, with or without corrections.
    """
    tokens = (shown if key in shown.stages else home).stage(key).asset.tokens
    return next((one for one in shown.document_stages() if one.asset.tokens == tokens), None) or shown.stage(
        key
    )


def is_current_output(home: Snapshot, made: Made) -> bool:
    """Return whether an output is current data. A model's documents are not if they were corrected since."""
    is_corrected = any(one.asset.corrects == made.asset.key for one in home.stages.values())
    return home.find(made.asset.key, made.partition) == made and not (made.model and is_corrected)
