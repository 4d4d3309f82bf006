"""Define the Dagster sensor `report_staleness`, which updates each asset's check `up_to_date`.

Finding the state of every output takes seconds in a home with thousands of drops. Most ticks therefore only
compare a hash of the recipe and of Dagster's latest events with the hash from the last inspection.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import dagster as dg
from pydantic import BaseModel

from nextscale.assets.home.corrections import hash_applied_corrections
from nextscale.assets.home.history.stored import stored_outputs
from nextscale.assets.home.locate import all_places, find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.home.reviews import read_decisions
from nextscale.assets.namespace import Namespace
from nextscale.assets.planner.staleness_check import UP_TO_DATE, update_staleness_checks
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.system.alive import TakenError, show_life
from nextscale.pipelines.automation import Load
from nextscale.pipelines.in_op import failing_in_one_line
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models import current, labels
from nextscale.pipelines.workspace.models.resolve import stored_models

NAME = "report_staleness"

TICK_SECONDS = 10

TRUSTED_SECONDS = 600
"""The time after which the home is inspected even if no hash has changed, to notice deleted outputs."""

PAUSE_FACTOR = 10
"""The minimum pause after an inspection, in multiples of its duration. A changed recipe ends the pause.

During a large run, outputs finish all the time, and inspections would otherwise keep a core busy.
"""


class _Inspection(BaseModel):
    """The last inspection of the home, which is stored in Dagster's instance.

    It is not the sensor's cursor, because Dagster drops the cursor of a tick that takes over a minute.
    """

    recipe: str
    """A hash of the recipe, with the home's takedowns, corrections, reviews and choice of a model."""
    history: str
    """A hash that changes with every materialisation, and with the status of any run."""
    ended: float
    seconds: float
    summary: str

    def is_current(self, recipe: str, history: str) -> bool:
        """Return whether a tick that sees these two hashes can do without another inspection."""
        age, pause = time.time() - self.ended, PAUSE_FACTOR * self.seconds
        return recipe == self.recipe and (age < pause or (history == self.history and age < TRUSTED_SECONDS))


def build_staleness_sensor(load: Load, namespace: Namespace) -> dg.SensorDefinition:
    """Build the sensor that updates the checks `up_to_date` after a change. It never requests a run."""

    @dg.sensor(
        name=namespace.name(NAME),
        minimum_interval_seconds=TICK_SECONDS,
        default_status=dg.DefaultSensorStatus.RUNNING,
        description=f"Makes the check `{UP_TO_DATE}` of each stale asset warn. Never starts a run.",
    )
    def report_staleness(context: dg.SensorEvaluationContext) -> dg.SkipReason:
        with failing_in_one_line():
            project = load()
            try:
                with show_life(Path(context.instance.root_directory, "at_work", namespace.name(NAME))):
                    return dg.SkipReason(_inspect_if_due(project, context.instance).summary)
            except TakenError:
                return dg.SkipReason("an earlier tick is still inspecting the outputs")

    return report_staleness


def name_current_model(project: Project, instance: dg.DagsterInstance) -> str | None:
    """Return the name of the current model, or None if there is none or if its labels are damaged."""
    with suppress(UserError):
        # A workspace would open the home's own Dagster instance, but the caller's may be another.
        places = all_places(project, find_drops(project, instance))
        checkpoints = stored_outputs(project, places, ["checkpoints"])
        if model := current.find_current_model(
            stored_models(Workspace(project.home, project.recipe), checkpoints)
        ):
            return model.title
    return None


def _inspect_if_due(project: Project, instance: dg.DagsterInstance) -> _Inspection:
    """Update the checks unless the last inspection still holds, and return the latest inspection."""
    notes, key = instance.daemon_cursor_storage, f"nextscale/{project.namespace.name(NAME)}"
    changes = hash_applied_corrections(project.home), read_decisions(project.home)
    names = [storage.find_bytes(storage.join(project.home, one)) for one in (current.FILE, labels.FILE)]
    recipe = digest([project.recipe.model_dump_json(), *changes, repr(names)])
    history, stored = _hash_history(instance), notes.get_cursor_values({key}).get(key)
    if stored and (last := _Inspection.model_validate_json(stored)).is_current(recipe, history):
        return last
    start = time.monotonic()
    warned = update_staleness_checks(project, instance, name_current_model(project, instance))
    inspection = _Inspection(
        recipe=recipe,
        history=history,
        ended=time.time(),
        seconds=time.monotonic() - start,
        summary=f"{len(warned)} not up to date, starting with {warned[0]}" if warned else "no asset is stale",
    )
    notes.set_cursor_values({key: inspection.model_dump_json()})
    return inspection


def _hash_history(instance: dg.DagsterInstance) -> str:
    """Return a hash of Dagster's latest materialisation, and of the run whose status has changed last."""
    kind = dg.EventRecordsFilter(dg.DagsterEventType.ASSET_MATERIALIZATION)
    events = instance.event_log_storage.get_event_records(kind, limit=1)
    runs = [one.dagster_run for one in instance.get_run_records(limit=1, order_by="update_timestamp")]
    return digest([[one.storage_id for one in events], [[one.run_id, one.status.value] for one in runs]])
