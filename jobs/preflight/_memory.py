"""Fit jobs to the GPUs that they will get, and refuse those that cannot fit.

Importing this module loads no torch: only a run on GPUs does.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from typing import TypeVar

from pydantic import BaseModel

from nextscale.infra._machines import Machine
from nextscale.infra.errors import UserError
from nextscale.jobs.estimate._cards import H100, Card, Hardware, card_named
from nextscale.jobs.recipe import Recipe

S = TypeVar("S", bound=BaseModel)

CARD_VARIABLE, CHECK_VARIABLE = "NEXTSCALE_CARD", "NEXTSCALE_MEMORY_CHECK"


def hardware_of(recipe: Recipe, machines: Sequence[Machine], is_cluster: bool) -> Hardware | None:
    """What to fit a recipe to; None if it runs on CPUs.

    Raises:
        UserError: the environment names an unknown card.
    """
    name = os.environ.get(CARD_VARIABLE)
    named = card_named(name, CARD_VARIABLE) if name else None
    if hosts := [machine for machine in machines if machine.gpus]:
        gpus = [gpu for host in hosts for gpu in host.gpus]
        smallest, host = (
            min(gpus, key=lambda gpu: gpu.gib),
            min(hosts, key=lambda one: one.gib / len(one.gpus)),
        )
        return Hardware(named or Card(smallest.name, smallest.gib), len(gpus), len(host.gpus), host.gib)
    if recipe.device == "cuda" and (named or is_cluster):  # an autoscaler may start them
        return Hardware(named or H100, gpus=0, is_assumed=not named)
    return None


def check_memory(recipe: Recipe, jobs: Mapping[str, BaseModel], hardware: Hardware) -> list[str]:
    """Refuse the first job that cannot fit; return warnings. `jobs` has their settings, by asset."""
    warnings = [warning for key, one in jobs.items() for warning in fit_job(recipe, key, one, hardware)[2]]
    if hardware.is_assumed:
        warnings.append(f"no GPU is running yet, so settings are chosen for an {H100}; set {CARD_VARIABLE}")
    return warnings


def fit_job(recipe: Recipe, key: str, settings: S, hardware: Hardware) -> tuple[S, list[str], list[str]]:
    """A job's settings with those that the recipe leaves open, a line about each choice, and warnings.

    Raises:
        UserError: it cannot fit; says with which settings it would.
    """
    from nextscale.jobs.estimate._fit import Fitter

    try:
        settings, fits = Fitter(recipe, hardware).fit(key, settings)
    except UserError as error:  # a cluster may have files that this machine has not
        return settings, [], [f"{key}: its memory is not checked: {error.what}"]
    refuses = (
        os.environ.get(CHECK_VARIABLE, "").lower() not in ("off", "0", "false") and not hardware.is_assumed
    )
    for fit in fits:
        if fit.problem and refuses:
            fix = f"{fit.problem.fix}. To try all the same, set {CHECK_VARIABLE}=off"
            raise UserError(fit.problem.what, fit.problem.where, fix)
    lines = [f"to fit the {hardware.card}: {', '.join(fit.chosen)}" for fit in fits if fit.chosen]
    return settings, list(dict.fromkeys(lines)), [fit.warning for fit in fits if fit.warning]
