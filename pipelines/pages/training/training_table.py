"""Build the table of a home's trainings, with the settings in which they differ, and sort and filter it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from nextscale.assets.home.failed_checks import read_failed_checks
from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.training.reporting.progress import Standing, read_standing
from nextscale.jobs.common.training.reporting.run_files import training_of, weights_name
from nextscale.pipelines.workspace.models.comparison import format_yaml
from nextscale.pipelines.workspace.models.labels import Label, get_title, run_of
from nextscale.pipelines.workspace.models.ranking import Losses, find_best, read_model_losses
from nextscale.pipelines.workspace.models.stored_model import StoredModel

MAX_COLUMNS = 5
"""The maximum number of settings that the table shows as columns."""

_ALWAYS, _NEVER = "learning_rate", ("steps", "stage_name", "evaluated")
"""The setting that always gets a column, and the settings that the other columns make redundant."""

_settings_by_folder: dict[str, dict[str, Any]] = {}
"""A cache of `read_settings`. A training's folder is named after a hash of these settings."""


@dataclass(frozen=True)
class Row:
    """A training's row in the table."""

    model: StoredModel
    label: Label
    state: str
    step: int
    losses: Losses
    is_best: bool
    is_current: bool
    """Whether commands and the Generate page use this model if none is named."""
    settings: dict[str, Any]
    """The settings that the model was trained with, and the names of its `base` model and its `packs`."""
    failed_checks: dict[str, str]
    """The reason for each blocking check that the finished training has failed, by the check's name."""

    @property
    def title(self) -> str:
        """The name that a user gave to the model, or else `<stage>/<fingerprint>`."""
        return self.label.name or self.model.name

    def get_cell(self, column: str) -> Any:
        """Return the value by which a column sorts, or None if the row has none."""
        own = {
            "model": self.title.casefold(),
            "state": self.state,
            "step": self.step,
            "loss": None if self.losses.is_too_short else self.losses.training,
            "held-out loss": self.losses.held_out,
            "date": self.model.date.timestamp(),
        }
        return own[column] if column in own else self.settings.get(column)


def read_settings(model: StoredModel) -> dict[str, Any]:
    """Return the settings that determined a model's training by dotted key, or none if they are unknown.

    These are the settings in the training's fingerprint, so nothing of a later stage is among them. The keys
    of the model's own stage have no prefix.
    """
    folder, recipe = model.place.folder, model.stored.recipe
    if recipe is None or model.stage not in recipe.trainings:
        return {}
    if folder not in _settings_by_folder:
        values = model.place.asset.compared_settings(recipe, None)
        own = values.pop("stage", None) or values.pop("reinforcement", {})
        if stage := recipe.stages.get(
            model.stage
        ):  # The fingerprint has these in its packs, or omits defaults.
            own |= {"optimizer": stage.optimizer, "level": stage.level, "mixture": stage.mixture}
        # The fingerprint has a checksum in place of the path of local weights.
        values["model"] = values.get("model", {}) | {"pretrained": recipe.model.pretrained}
        _settings_by_folder[folder] = dict(_flatten(own | {"start_from": None, "resume_from": None} | values))
    return _settings_by_folder[folder]


def _flatten(values: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in values.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{key}.")
        elif value is not None:
            yield f"{prefix}{key}", value


def find_base_folder(model: StoredModel) -> str | None:
    """Return the folder of the home's training that a model started from, or None if there is none."""
    inputs = model.place.upstream.items()
    bases = [
        some for key, some in inputs if key in ("start_from", "resume_from") or key.startswith("training/")
    ]
    return bases[-1][0] if bases and len(bases[-1]) == 1 else None


def describe_base(model: StoredModel, labels: Mapping[str, Label]) -> str | None:
    """Return the name of the weights that a model started from, or None if they are random or unknown."""
    if folder := find_base_folder(model):
        steps = training_of(model.start_from)[1] or (model.start_from or "").split("@")[1:]
        steps = (model.resumed_steps,) if model.resumed_steps else steps
        return f"{get_title(folder, labels)}@{'+'.join(map(str, steps))}".rstrip("@")
    start = model.stored.recipe and (model.start_from or model.recipe.model.pretrained)
    return weights_name(start) if start else None


def build_rows(
    models: Sequence[StoredModel], labels: Mapping[str, Label], current: StoredModel | None = None
) -> list[Row]:
    """Build the rows of all of a home's models, in the given order, and mark the `current` model."""
    best, rows = find_best(models), []
    failed = read_failed_checks(models[0].workspace.home) if models else {}
    for model in models:
        folder = model.place.folder
        standing = None if model.place.manifest else read_standing(folder)
        inputs = {"base": describe_base(model, labels), "packs": model.packs and model.packs[-16:-8]}
        rows.append(
            Row(
                model=model,
                label=labels.get(run_of(folder), Label()),
                state=_find_state(model, standing),
                failed_checks=failed.get(folder, {}),
                step=standing.step if standing else model.length,
                losses=read_model_losses(model),
                is_best=folder in best,
                is_current=model is current,
                settings=read_settings(model) | {key: value for key, value in inputs.items() if value},
            )
        )
    return rows


def _find_state(model: StoredModel, standing: Standing | None) -> str:
    if model.place.manifest:
        return "finished"
    if (state := standing.state if standing else "stopped") != "stopped":
        return state
    # After its last step, the job still publishes the model, which the cached list of models sees later.
    place, jobs = model.place, find_running_jobs(model.workspace.home)
    is_ending = any(one.writes_to(place.asset.key, None, place.folder) for one in jobs)
    return "running" if is_ending or find_manifest(place.folder) else state


def choose_columns(rows: Sequence[Row]) -> list[str]:
    """Return the learning rate and the settings that differ within a stage, those with most values first."""
    by_stage = defaultdict(list)
    for row in (row for row in rows if row.model.stored.recipe):
        by_stage[row.model.stage].append(row.settings)
    counts: dict[str, int] = defaultdict(int)
    for group in by_stage.values():
        for key in {key for settings in group for key in settings} - {_ALWAYS, *_NEVER}:
            counts[key] += len({format_yaml(settings.get(key)) for settings in group}) - 1
    return [_ALWAYS, *sorted((key for key in counts if counts[key]), key=lambda key: (-counts[key], key))]


def filter_rows(rows: Sequence[Row], words: str) -> list[Row]:
    """Return the rows in which each word occurs in a name, the note, the state, a mark, or a `key=value`."""

    def describe(row: Row) -> str:
        marks = ["best"] * row.is_best + ["current"] * row.is_current + ["pinned"] * row.label.pinned
        marks += (f"failed {name}" for name in row.failed_checks)
        return " ".join([row.model.name, row.label.name, row.label.note, row.state, *marks]).casefold()

    def matches(row: Row, word: str) -> bool:
        key, is_setting, value = word.partition("=")
        if not is_setting or key not in row.settings:
            return word.casefold() in describe(row)
        try:
            return bool(float(value) == row.settings[key])
        except ValueError:
            return value == format_yaml(row.settings[key])

    return [row for row in rows if all(matches(row, word) for word in words.split())]


def sort_rows(rows: Sequence[Row], order: str) -> list[Row]:
    """Sort rows by a column, in descending order if its name follows a minus. Empty cells come last."""
    column = order.removeprefix("-")

    def make_key(row: Row) -> tuple[bool, Any]:
        value = row.get_cell(column)
        return (False, value) if isinstance(value, int | float) else (True, format_yaml(value))

    filled = [row for row in rows if row.get_cell(column) is not None]
    empty = [row for row in rows if row.get_cell(column) is None]
    return sorted(filled, key=make_key, reverse=order != column) + empty
