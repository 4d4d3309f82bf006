"""Choose the settings that a recipe leaves unset so that its jobs fit in GPU memory.

If a job cannot fit, suggest the changes that would make it fit.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import reduce
from typing import Any, TypeVar

from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from nextscale.infra.errors import UserError
from nextscale.jobs.plan.estimate.gpu_cards import Hardware
from nextscale.jobs.plan.estimate.inference_loads import inference_loads
from nextscale.jobs.plan.estimate.loads import USABLE, Changes, Load, Need, Setup
from nextscale.jobs.plan.estimate.training_loads import training_loads
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.settings import HOW_IT_RUNS

S = TypeVar("S", bound=BaseModel)


@dataclass(frozen=True)
class Fit:
    """The memory plan for one kind of a job's processes: peak memory, chosen settings and any problem."""

    name: str
    """The asset's key, followed by the role of the processes if the job has several kinds."""
    need: Need
    chosen: list[str]
    """The settings that were chosen in place of their defaults, as `key=value` arguments for `--set`."""
    problem: UserError | None
    """The error to raise if the job needs more memory than the hardware has, and otherwise None."""
    warning: str | None
    """A message if the job does not fit in memory or fits only narrowly, and otherwise None."""


class Fitter:
    """A planner that chooses memory-related settings so that a recipe's jobs fit on given hardware."""

    def __init__(self, recipe: Recipe, hardware: Hardware) -> None:
        self._setup, self._hardware = Setup(recipe, hardware), hardware

    def fit(self, key: str, settings: S) -> tuple[S, list[Fit]]:
        """Return an asset's settings with unset memory options filled in, and a `Fit` per kind of process.

        The list is empty if the job's memory use is unknown. No choice changes a fingerprint.

        Raises:
            UserError: the configuration of a model is unavailable.
        """
        fits = []
        for load in [*training_loads(self._setup, settings), *inference_loads(self._setup, key, settings)]:
            chosen = _drop_unchanged(load.section, self._choose(load))
            fits.append(self._describe(f"{key}, {load.role}" if load.role else key, load, chosen))
            if chosen:
                settings = settings.model_copy(update={load.attribute: _apply_changes(load.section, chosen)})
        return settings, fits

    def _choose(self, load: Load) -> Changes:
        """Choose the fastest set of overrides in `load.defaults` with which the job fits in GPU memory.

        If none fits, choose the set that needs the least memory. Keys that the recipe sets are left out.
        """
        ways = [{k: v for k, v in way.items() if _is_unset(load.section, k)} for way in load.defaults]
        room = USABLE * self._hardware.card.gib
        found = next((way for way in ways if _need(load, way).gpu <= room), None)
        return min(ways, key=lambda way: _need(load, way).gpu) if found is None else found

    def _describe(self, name: str, load: Load, changes: Changes) -> Fit:
        need, chosen = _need(load, changes), _as_options(load, changes)
        if self._fits(need, USABLE):
            return Fit(name, need, chosen, None, None)
        card, host, fix = self._hardware.card, self._hardware.host_gib, self._remedy(load, need)
        what = f"needs about {need.gpu:,.1f} GiB on each GPU"
        if self._fits(need, 1):
            return Fit(name, need, chosen, None, f"{name}: {what}, nearly all of the {card}. {fix}")
        what += f", more than the {card}"
        if need.gpu <= card.gib:
            what = f"needs about {need.host:,.0f} GiB of main memory, more than the machine's {host:,.0f}"
        problem = UserError(what, name, fix)
        return Fit(name, need, chosen, problem, str(problem))

    def _remedy(self, load: Load, need: Need) -> str:
        section = load.section
        for remedy in sorted([{}, *load.remedies], key=_changes_the_result):
            options = []
            for way in load.defaults:
                if self._fits(found := _need(load, {**way, **remedy}), USABLE):
                    written = {k: v for k, v in way.items() if not _is_unset(section, k)}
                    options.append(
                        (_as_options(load, _drop_unchanged(section, {**written, **remedy})), found)
                    )
            if options:
                changes, found = min(options, key=lambda option: len(option[0]))
                note = ", which changes the result" if _changes_the_result(remedy) else ""
                return f"It fits in {found.gpu:.1f} GiB with --set {' --set '.join(changes)}{note}"
        is_host = need.gpu <= USABLE * self._hardware.card.gib
        return (
            f"No setting leaves enough room: use larger {'hosts' if is_host else 'GPUs'}, or a smaller model"
        )

    def _fits(self, need: Need, share: float) -> bool:
        host = self._hardware.host_gib
        return need.gpu <= share * self._hardware.card.gib and (host is None or need.host <= host)


def _need(load: Load, changes: Changes) -> Need:
    return load.need(_apply_changes(load.section, changes))


def _changes_the_result(changes: Changes) -> bool:
    return bool(changes.keys() - HOW_IT_RUNS - {"gpus_per_worker"})


def _is_unset(section: BaseModel, key: str) -> bool:
    return key not in section.model_fields_set or getattr(section, key) is None


def _drop_unchanged(section: BaseModel, changes: Changes) -> Changes:
    return {key: new for key, new in changes.items() if reduce(getattr, key.split("."), section) != new}


def _apply_changes[S: BaseModel](section: S, changes: Changes) -> S:
    for key, value in changes.items():
        name, _, inner = key.partition(".")
        new: Any = _apply_changes(getattr(section, name), {inner: value}) if inner else value
        section = section.model_copy(update={name: new})
    return section


def _as_options(load: Load, changes: Changes) -> list[str]:
    options = []
    for key, value in changes.items():
        # The section was null, and setting its first key is enough to enable it.
        if isinstance(value, BaseModel):
            (name, value), *_ = value
            key = f"{key}.{name}"
        options.append(f"{load.where}.{key}={json.dumps(to_jsonable_python(value)).strip(chr(34))}")
    return options
