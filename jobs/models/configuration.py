"""How the recipe's section `model` changes a transformer's configuration, and a transformer that exists."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.models.settings import Model
from nextscale.model.transformer.config import TransformerConfig

if TYPE_CHECKING:
    from nextscale.model.transformer.model import NextScaleTransformer

UNFIT_EXPERTS = ("model.active_experts", "Use another number, such as 2")


def configured(start: TransformerConfig, model: Model, *, is_trained: bool) -> TransformerConfig:
    """A configuration with the options that the recipe sets; it keeps those that are null.

    One of our models that `is_trained` also keeps the inputs that its weights have learnt to read.

    Raises:
        UserError: the configuration refuses a value.
    """
    options = model.options()
    if is_trained:
        options["input_features"] = start.input_features
        options["extra_inputs"] = (*start.extra_inputs, *(model.extra_inputs or ()))
    with blaming("model", "Change the recipe"):
        return replace(start, **options)


def reconfigured(transformer: NextScaleTransformer, model: Model, seed: int) -> NextScaleTransformer:
    """A transformer with the recipe's KV heads, experts and options. New weights change nothing at first.

    Raises:
        UserError: its weights do not allow one of them.
    """
    if (kv_heads := model.sizes and model.sizes.kv_heads) and kv_heads != transformer.config.kv_heads:
        with blaming("model.sizes.kv_heads", "Set it to null to keep those of the model to start from"):
            transformer = transformer.with_kv_heads(kv_heads)
    transformer = with_experts_of(model, transformer, seed).with_extra_inputs(model.extra_inputs or (), seed)
    transformer = transformer.with_passes(model.passes or transformer.config.passes, seed)
    with blaming("model", "Set it to null to keep that of the model to start from"):
        return transformer.with_config(configured(transformer.config, model, is_trained=True))


def with_experts_of(model: Model, transformer: NextScaleTransformer, seed: int) -> NextScaleTransformer:
    """A transformer with the recipe's experts, if it names any: a dense one gets them, and computes the same.

    Raises:
        UserError: it has other experts, or its widths do not fit them.
    """
    own = transformer.config.experts, transformer.config.active_experts
    if not (model.experts and model.active_experts) or own == (model.experts, model.active_experts):
        return transformer
    if transformer.config.experts:
        what = f"the model to start from has {own[0]} experts, of which {own[1]} are active"
        raise UserError(what, "model.experts", "Use these numbers, or start from a dense model")
    with blaming(*UNFIT_EXPERTS):
        return transformer.with_experts(model.experts, model.active_experts, seed)
