"""Show the packing sensor and the nightly schedule on the Overview page, and switch them on and off."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Literal

import dagster as dg
from fastapi import APIRouter, Form, Response
from fastapi.responses import RedirectResponse

from nextscale.assets.execution.dagster_internals import get_next_cron_tick
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.automation import PACKING_SECONDS
from nextscale.pipelines.pages.site import Here

_SENSOR, _SCHEDULE = "pack_new_drops", "nightly"

routes = APIRouter()


@dataclass(frozen=True)
class Trigger:
    """The state of a Dagster sensor or schedule that packs new data."""

    name: str
    description: str
    next_check: datetime | None
    """The time at which the trigger next looks for new data, or None if it is switched off."""
    last_run: tuple[str, datetime, str] | None
    """The id, creation time and status of the last run that the trigger requested."""
    message: str
    """The last check's error, or its reason not to request a run. It is empty if a run has changed since."""


def read_triggers(instance: dg.DagsterInstance, recipe: Recipe) -> list[Trigger]:
    """Read the states of the packing sensor and the nightly schedule from Dagster's storage."""
    # Whole minutes keep the polled page from changing every second.
    now, times = datetime.now(UTC).replace(second=1, microsecond=0), recipe.nightly
    return [
        _read_trigger(
            instance,
            "sensor",
            _SENSOR,
            "As it arrives",
            lambda last: max(now, last + timedelta(seconds=PACKING_SECONDS)),
        ),
        _read_trigger(
            instance,
            "schedule",
            _SCHEDULE,
            f"{_describe_cron(times.cron)} ({times.timezone})",
            lambda _: get_next_cron_tick(times.cron, now, times.timezone),
        ),
    ]


def _describe_cron(cron: str) -> str:
    daily = re.fullmatch(r"(\d+) (\d+) \* \* \*", cron)
    return f"Every day at {int(daily[2]):02}:{int(daily[1]):02}" if daily else f"On the schedule {cron}"


def _read_trigger(
    instance: dg.DagsterInstance,
    kind: str,
    name: str,
    description: str,
    find_next: Callable[[datetime], datetime],
) -> Trigger:
    """Read the state of a sensor or a schedule.

    `find_next` takes the time of the last check, and returns the time of the next check.
    """
    runs = instance.get_run_records(dg.RunsFilter(tags={f"dagster/{kind}_name": name}), limit=1)
    last_run = (
        (runs[0].dagster_run.run_id, runs[0].create_timestamp, runs[0].dagster_run.status.value.lower())
        if runs
        else None
    )
    state = next((one for one in instance.all_instigator_state() if one.instigator_name == name), None)
    if state is None or not state.is_running:
        return Trigger(name, description, None, last_run, "")
    ticks = instance.get_ticks(state.instigator_origin_id, state.selector_id, limit=1)
    checked, message = datetime.fromtimestamp(ticks[0].timestamp if ticks else 0, UTC), ""
    if ticks and not (runs and runs[0].update_timestamp > checked):
        message = ticks[0].error.message if ticks[0].error else ticks[0].skip_reason or ""
    return Trigger(name, description, find_next(checked), last_run, message)


@routes.post("/schedules/{name}")
def switch(site: Here, name: Literal["pack_new_drops", "nightly"], on: Annotated[bool, Form()]) -> Response:
    """Switch the packing sensor or the nightly schedule on or off, as Dagster's Automation page does."""
    site.switch_trigger(name, on)
    return RedirectResponse("/", 303)
