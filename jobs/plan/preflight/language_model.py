"""Check that a recipe's language model fits into memory, and that its learning rates will not erase it."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import raise_unless_check_is_off
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.common.models.settings import LANGUAGE_MODELS
from nextscale.jobs.plan.estimate.activations import count_parameters
from nextscale.jobs.plan.estimate.network_sizes import shapes_of
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.held_out.prose import starts_from_language_model
from nextscale.jobs.train.held_out.prose_record import MAX_LEARNING_RATE
from nextscale.model.meta_init import init_on_meta
from nextscale.model.transformer.model import NextScaleTransformer

_WEIGHT_BYTES, _TRAINED_BYTES = 4, 12
"""The bytes of an fp32 weight, and of its gradient and AdamW's state for it."""


def warn_of_high_rates(recipe: Recipe) -> None:
    """Warn once if stages train a language model's own weights at a rate that is meant for random weights."""
    if not (rates := dict(_iter_high_rates(recipe))) or not starts_from_language_model(recipe.model):
        return
    what = f"a learning rate of {max(rates.values()):g} is meant for random weights"
    options = " ".join(f"--set {key}=1e-4" for key in rates)
    fix = f"Add {options}" if recipe.name == "nextflow" else f"Use --recipe nextflow, or add {options}"
    warn(Notice(f"{next(iter(rates))}: {what}, and would make the language model forget its language. {fix}"))


def _iter_high_rates(recipe: Recipe) -> Iterator[tuple[str, float]]:
    for name, stage in recipe.stages.items():
        if stage.trainable == "all" and not stage.lora:
            for key in ("learning_rate", "embedding_learning_rate"):
                if (rate := getattr(stage, key) or 0) > MAX_LEARNING_RATE:
                    yield f"stages.{name}.{key}", rate


def require_main_memory(recipe: Recipe, gib: float) -> None:
    """Refuse a language model that a CPU cannot train in `gib` GiB of main memory.

    The estimate is a lower bound, because it leaves out the activations.

    Raises:
        UserError: the model does not fit. The message names the language models that would.
    """
    try:
        if not starts_from_language_model(recipe.model) or (needed := _estimate_cpu_gib(recipe)) <= gib:
            return
    except UserError:  # The checks of the models explain why this one cannot be read.
        return
    what = f"training {recipe.model.pretrained} on a CPU needs over {needed:,.0f} GiB"
    what += f", but the machine has {gib:,.0f} GiB"
    fix = suggest_language_models(recipe, lambda other: _estimate_cpu_gib(other) <= gib)
    raise_unless_check_is_off(UserError(what, "model.pretrained", fix or "Use a machine with more memory"))


def suggest_language_models(recipe: Recipe, fits: Callable[[Recipe], bool]) -> str:
    """Return a sentence with the known language models with which the recipe `fits`, or else ""."""
    models = (
        recipe.model.model_copy(update={"pretrained": one, "text_tokenizer": one}) for one in LANGUAGE_MODELS
    )
    names = [str(model.pretrained) for model in models if fits(recipe.model_copy(update={"model": model}))]
    return f"Set model.pretrained to a language model that fits: {', '.join(names)}" if names else ""


def _estimate_cpu_gib(recipe: Recipe) -> float:
    with init_on_meta():
        model = NextScaleTransformer(shapes_of(recipe))
    parameters, embeddings = count_parameters(model), count_parameters(model.model.embed_tokens)
    stages = (one for one in recipe.stages.values() if one.trainable == "all" and not one.lora)
    trained = max((parameters - embeddings * (one.embedding_learning_rate == 0) for one in stages), default=0)
    copies = 1 + any(map(recipe.get_distillation, recipe.stages))
    return (copies * parameters * _WEIGHT_BYTES + trained * _TRAINED_BYTES) / 2**30
