"""Choose the settings that a recipe leaves open so that its jobs fit the GPUs, or say which would."""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import reduce
from typing import Any, TypeVar

from pydantic import BaseModel
from pydantic_core import to_jsonable_python

from nextscale.infra.errors import UserError
from nextscale.jobs.estimate._cards import Hardware
from nextscale.jobs.estimate._loads import Changes, Load, Loads, Need
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.settings import HOW_IT_RUNS

S = TypeVar("S", bound=BaseModel)

USABLE = 0.9
"""The share of a card that settings are chosen for; the rest is for the allocator's losses."""


@dataclass(frozen=True)
class Fit:
    """How one kind of a job's processes will run."""

    name: str
    """The asset's key, with the role of the processes if it has several kinds."""
    need: Need
    chosen: list[str]
    """What was chosen in place of a default, as for `--set`."""
    problem: UserError | None
    """If it needs more than there is."""
    warning: str | None
    """The same, or that it fits only narrowly."""


class Fitter:
    """Fits a recipe's jobs to some hardware."""

    def __init__(self, recipe: Recipe, hardware: Hardware) -> None:
        self._loads, self._hardware = Loads(recipe, hardware), hardware

    def fit(self, key: str, settings: S) -> tuple[S, list[Fit]]:
        """An asset's settings with those that were open, and what it then needs; nothing if that is unknown.

        No choice changes a fingerprint.

        Raises:
            UserError: the sizes of a model cannot be had.
        """
        loads, written = self._loads.of(settings), settings
        for load in loads:
            section = getattr(settings, load.section)
            changed = _changed(section, self._choose(load, section, getattr(written, load.section)))
            settings = settings.model_copy(update={load.section: changed})
        return settings, [self._describe(key, load, written, settings) for load in loads]

    def _choose(self, load: Load, section: BaseModel, written: BaseModel) -> Changes:
        """The fastest way that fits, or else the smallest."""
        ways = [{k: v for k, v in way.items() if _is_open(written, k)} for way in load.defaults]
        ways = [{}, *ways]
        fitting = (way for way in ways if self._fits(load.need(_changed(section, way)), USABLE))
        found = next(fitting, None)
        return min(ways, key=lambda way: load.need(_changed(section, way)).gpu) if found is None else found

    def _describe(self, key: str, load: Load, written: BaseModel, settings: BaseModel) -> Fit:
        before, after = getattr(written, load.section), getattr(settings, load.section)
        need, name = load.need(after), f"{key}, {load.role}" if load.role else key
        chosen = _as_options(load, _different(before, {k: getattr(after, k) for k in load.defaults[0]}))
        if self._fits(need, USABLE):
            return Fit(name, need, chosen, None, None)
        card, host, fix = self._hardware.card, self._hardware.host_gib, self._remedy(load, before, need)
        what = f"needs about {need.gpu:,.1f} GiB on each GPU"
        if self._fits(need, 1):
            return Fit(name, need, chosen, None, f"{name}: {what}, nearly all of the {card}. {fix}")
        what += f", more than the {card}"
        if need.gpu <= card.gib:
            what = f"needs about {need.host:,.0f} GiB of main memory, more than the machine's {host:,.0f}"
        problem = UserError(what, name, fix)
        return Fit(name, need, chosen, problem, str(problem))

    def _remedy(self, load: Load, section: BaseModel, need: Need) -> str:
        for remedy in sorted([{}, *load.remedies], key=lambda one: bool(one.keys() - HOW_IT_RUNS)):
            options = []
            for way in load.defaults:
                if self._fits(found := load.need(_changed(section, {**way, **remedy})), USABLE):
                    written = {k: v for k, v in way.items() if not _is_open(section, k)}
                    options.append((_as_options(load, _different(section, {**written, **remedy})), found))
            if options:
                changes, found = min(options, key=lambda option: len(option[0]))
                note = ", which changes the result" * bool(_different(section, remedy).keys() - HOW_IT_RUNS)
                return f"It fits in {found.gpu:.1f} GiB with --set {' --set '.join(changes)}{note}"
        larger = (
            "larger cards" if need.gpu > USABLE * self._hardware.card.gib else "fewer workers on a machine"
        )
        return f"No setting leaves enough room: use {larger}, or a smaller model"

    def _fits(self, need: Need, share: float) -> bool:
        host = self._hardware.host_gib
        return need.gpu <= share * self._hardware.card.gib and (host is None or need.host <= host)


def _is_open(section: BaseModel, key: str) -> bool:
    return key not in section.model_fields_set or getattr(section, key) is None


def _different(section: BaseModel, changes: Changes) -> Changes:
    return {key: new for key, new in changes.items() if reduce(getattr, key.split("."), section) != new}


def _changed(section: S, changes: Changes) -> S:
    for key, value in changes.items():
        name, _, inner = key.partition(".")
        new: Any = _changed(getattr(section, name), {inner: value}) if inner else value
        section = section.model_copy(update={name: new})
    return section


def _as_options(load: Load, changes: Changes) -> list[str]:
    options = []
    for key, value in changes.items():
        if isinstance(value, BaseModel):  # a section that was null: its first key stands for it
            (name, value), *_ = value
            key = f"{key}.{name}"
        options.append(f"{load.where}.{key}={json.dumps(to_jsonable_python(value)).strip(chr(34))}")
    return options
