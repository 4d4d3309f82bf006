"""Check every model that a run's jobs will load, before the first job starts.

Importing this module does not load torch. Only the checks that a recipe needs do.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.jobs.common.fingerprints.named_models import ModelReference, named_models
from nextscale.jobs.common.fingerprints.pins import (
    apply_pins,
    find_pin,
    find_usable_pin,
    pin,
    replace_unserved_pins,
)
from nextscale.jobs.common.models.settings import LANGUAGE_MODELS
from nextscale.jobs.evaluate.settings import MetricsSettings
from nextscale.jobs.plan.preflight.architecture_checks import fit_checks
from nextscale.jobs.plan.preflight.benchmarks import require_benchmarks, retired_models
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.shipped_models import find_shipped
from nextscale.model.hub import PIN, UnavailableError, UnreachableError, count_missing_bytes, download_command


def check_models(
    home: str, recipe: Recipe, jobs: Mapping[str, BaseModel], runs: bool, was_trained: bool = False
) -> list[str]:
    """Reject models that are missing, incomplete, unsupported or incompatible with the recipe.

    Args:
        home: the project's output directory, whose pinned model commits are used.
        recipe: the recipe that names the models.
        jobs: the settings of the assets that have work to do, by key.
        runs: whether the jobs are about to run, in which case models are pinned and downloaded. Otherwise
            only configurations are fetched, and nothing is written to the home.
        was_trained: whether the home has trained the recipe's `model` before.

    Returns:
        A warning for each model that could not be checked here but that its job may find, for each pin that
        was replaced, for each unusable judge of `metrics`, and for each hosted model that is or will be shut
        down.

    Raises:
        UserError: a model cannot be used. The message names its setting.
    """
    # A cluster has different files, and may have different network access.
    is_here = recipe.launcher == "in_process"
    if is_here:
        require_benchmarks(jobs, runs)
    replaced = [line for one in jobs.values() if runs for line in replace_unserved_pins(home, one)]
    if not runs:
        _require_usable_pins(home, recipe, jobs)
    judged = [apply_pins(home, one) for one in jobs.values() if isinstance(one, MetricsSettings)]
    jobs = {key: one for key, one in jobs.items() if not isinstance(one, MetricsSettings)}
    named = (one for settings in jobs.values() for one in named_models(apply_pins(home, settings)))
    told, warnings = {(one.name, one.kind) for one in named}, dict[str, str]()
    if recipe.tokenizer.small_decoder and any(key.startswith("training/") for key in jobs):
        # Previews use this decoder, but their settings are added to a training's only at its launch.
        own = named_models(apply_pins(home, recipe.tokenizer))
        told |= {(one.name, one.kind) for one in own if one.setting == "small_decoder"}
    needed = [one for one in named_models(apply_pins(home, recipe)) if (one.name, one.kind) in told]
    with _listing_all_downloads([*needed, *(one for own in judged for one in named_models(own))]):
        for model in needed:
            if model.name not in warnings and (why := _why_unchecked(model, is_here, runs)):
                warnings[model.name] = f"{model.setting} is not checked: {why}"
    # Models are pinned only after this check, so that a home is never tied to an unavailable commit.
    for settings in jobs.values() if runs else ():
        pin(home, settings)
    recipe, jobs = (
        apply_pins(home, recipe),
        {key: apply_pins(home, settings) for key, settings in jobs.items()},
    )
    for check in fit_checks(recipe, jobs, runs and is_here, was_trained, runs):
        try:
            check()
        except UserError as error:
            if not (warnings and _is_about_files(error)):
                raise
    unusable = _unusable_judges(judged[0]) if judged and is_here else ()
    return [*replaced, *warnings.values(), *unusable, *retired_models(jobs)]


def list_downloads(home: str, jobs: Iterable[BaseModel]) -> dict[str, int | None]:
    """Return the bytes of each published model that jobs load and that is not cached, or None if unknown."""
    models = _add_autoencoders(one for job in jobs for one in named_models(apply_pins(home, job)))
    names = sorted({name for one in models if (name := one.hub_name) and one.kind != "text"})
    return {name.partition(PIN)[0]: size for name in names if (size := count_missing_bytes(name)) != 0}


@contextmanager
def _listing_all_downloads(models: Iterable[ModelReference]) -> Iterator[None]:
    """Replace the error for one model that cannot be downloaded with an error that lists all such models.

    Otherwise a user without a network would learn of them one run at a time.
    """
    try:
        yield
    except UserError as error:
        names = (
            _list_unreachable(_add_autoencoders(models))
            if isinstance(error.__cause__, UnreachableError)
            else []
        )
        if len(names) < 2:
            raise
        what = f"{len(names)} models are not cached, and cannot be downloaded from Hugging Face"
        fix = f"With network access, run: {'; '.join(map(download_command, names))}"
        raise UserError(what, "the model cache", fix) from error.__cause__


def _add_autoencoders(models: Iterable[ModelReference]) -> Iterator[ModelReference]:
    """Yield the models, and the published autoencoder of any shipped image tokenizer among them."""
    from nextscale.model.tokenizer.config import TokenizerConfig

    for model in models:
        yield model
        shipped = model.setting == "tokenizer.pretrained" and find_shipped(f"{model.name}/joint")
        if shipped and (name := TokenizerConfig.load(shipped).autoencoder_weights):
            yield ModelReference(model.setting, name, "model")


def _list_unreachable(models: Iterable[ModelReference]) -> list[str]:
    """Return the names of the hub's models that are neither cached nor reachable."""
    names = []
    for name, model in {one.hub_name: one for one in models if one.hub_name}.items():
        try:
            model.require_files(weights=False)
        except UnavailableError as error:  # The next run reports any other problem.
            names += [str(name)] * isinstance(error, UnreachableError)
    return names


def _require_usable_pins(home: str, recipe: Recipe, jobs: Mapping[str, BaseModel]) -> None:
    """Raise a `UserError` if a needed model is pinned to a commit that the next run would replace.

    Only a run can replace the pin, because other commands do not write to the home.
    """
    needed = {model.name for settings in jobs.values() for model in named_models(settings)}
    for model in named_models(recipe):
        name = model.hub_name
        if name and model.name in needed and (commit := find_pin(home, name)) != find_usable_pin(home, name):
            what = f"{name} is pinned to commit {commit}, which the hub does not serve"
            raise UserError(what, model.setting, "Nothing was built with it, so `nextscale run` replaces it")


def _unusable_judges(settings: MetricsSettings) -> Iterator[str]:
    """Yield a warning for each scoring model of `metrics` that cannot be used.

    Training does not need these models, so this is not an error, and their weights are not downloaded yet.
    """
    from nextscale.jobs.evaluate.judges import require_judge

    for setting, (name, _) in settings.judges.items():
        try:
            require_judge(name, setting)
        except UserError as error:
            yield f"some scores will be missing: {error}"


def _why_unchecked(model: ModelReference, is_here: bool, runs: bool) -> str | None:
    try:
        model.require_files(weights=runs and is_here)
    except UnavailableError as error:
        if is_here and (runs or not isinstance(error, UnreachableError)):
            fix = error.fix
            if model.setting == "model.pretrained" and not isinstance(error, UnreachableError):
                fix += f". These language models work: {', '.join(LANGUAGE_MODELS)}"
            raise UserError(error.what, model.setting, fix) from error
        return error.what
    return None


def _is_about_files(error: BaseException | None) -> bool:
    return error is not None and (isinstance(error, UnavailableError) or _is_about_files(error.__cause__))
