"""Adapt jobs to the memory of the machines that they will run on, and reject the jobs that cannot fit.

Importing this module does not load torch. Only a run on GPUs, or with a language model, does.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace

from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.machines import Machine
from nextscale.infra.hardware.out_of_memory import raise_unless_check_is_off
from nextscale.jobs.plan.estimate.gpu_cards import H100, Hardware, parse_card, weakest_card
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.shipped_models import find_shipped

CARD_VARIABLE = "NEXTSCALE_CARD"


def hardware_of(recipe: Recipe, machines: Sequence[Machine], is_cluster: bool) -> Hardware | None:
    """Return the GPU hardware for which to plan a recipe's memory, or None if the recipe runs on CPUs.

    Raises:
        UserError: `NEXTSCALE_CARD` names an unknown GPU.
    """
    name = os.environ.get(CARD_VARIABLE)
    named = parse_card(name, CARD_VARIABLE) if name else None
    if hosts := [machine for machine in machines if machine.gpus]:
        gpus = [gpu for host in hosts for gpu in host.gpus]
        card, host = weakest_card(gpus), min(hosts, key=lambda one: one.gib / len(one.gpus))
        if named:  # The named card overrides the memory, but cannot raise the detected speed or capability.
            peak = min(filter(None, (named.peak_tflops, card.peak_tflops)), default=None)
            card = replace(named, peak_tflops=peak, capability=min(named.capability, card.capability))
        return Hardware(card, len(gpus), len(host.gpus), host.gib)
    # No GPU is running yet, but an autoscaler may start some.
    if recipe.device == "cuda" and (named or is_cluster):
        return Hardware(named or H100, gpus=0, is_assumed=not named)
    return None


def check_memory(recipe: Recipe, jobs: Mapping[str, BaseModel], hardware: Hardware) -> list[str]:
    """Raise a `UserError` for the first job that cannot fit in memory, and otherwise return warnings.

    `jobs` holds the settings of each job by its asset's key.
    """
    warnings = [warning for key, one in jobs.items() for warning in fit_job(recipe, key, one, hardware)[2]]
    if hardware.is_assumed:
        warnings.append(f"no GPU is running yet, so settings are chosen for an {H100}; set {CARD_VARIABLE}")
    return warnings


def check_main_memory(recipe: Recipe, gib: float) -> None:
    """Raise a `UserError` if a CPU with `gib` GiB cannot train the recipe's language model, if it has one."""
    if recipe.model.pretrained and not find_shipped(recipe.model.pretrained):
        from nextscale.jobs.plan.preflight.language_model import require_main_memory

        require_main_memory(recipe, gib)


def _add_language_models(
    problem: UserError, recipe: Recipe, key: str, settings: BaseModel, hardware: Hardware
) -> UserError:
    """Extend the error of a job that does not fit by the smaller language models with which it would."""
    from nextscale.jobs.plan.estimate.memory_fit import Fitter
    from nextscale.jobs.plan.preflight.language_model import suggest_language_models
    from nextscale.jobs.train.held_out.prose import starts_from_language_model

    def fits(other: Recipe) -> bool:
        return not any(one.problem for one in Fitter(other, hardware).fit(key, settings)[1])

    try:
        suggestion = starts_from_language_model(recipe.model) and suggest_language_models(recipe, fits)
    except UserError:  # Without a network, it is unknown what kind of model a hub name is.
        return problem
    return UserError(problem.what, problem.where, f"{problem.fix}. {suggestion}") if suggestion else problem


def fit_job[S: BaseModel](
    recipe: Recipe, key: str, settings: S, hardware: Hardware
) -> tuple[S, list[str], list[str]]:
    """Choose a job's unset memory settings for the hardware, and return (settings, log lines, warnings).

    The log lines list the settings that were chosen.

    Raises:
        UserError: the job cannot fit. The message suggests settings with which it would.
    """
    try:
        from nextscale.jobs.plan.estimate.memory_fit import Fitter

        settings, fits = Fitter(recipe, hardware).fit(key, settings)
    except Exception as error:  # A cluster may have files and libraries that this machine lacks.
        why = error.what if isinstance(error, UserError) else f"{type(error).__name__}: {error}"
        first, *_ = why.split("\n")
        return settings, [], [f"{key}: its memory is not checked, and no setting is chosen: {first}"]
    for fit in fits:
        if fit.problem and not hardware.is_assumed:
            raise_unless_check_is_off(_add_language_models(fit.problem, recipe, key, settings, hardware))
    lines = [f"to fit the {hardware.card}: {', '.join(fit.chosen)}" for fit in fits if fit.chosen]
    return settings, list(dict.fromkeys(lines)), [fit.warning for fit in fits if fit.warning]
