"""Apply the recipe's `model` section to a transformer's configuration, or to an existing transformer."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.settings import Model
from nextscale.model.exports.errors import blame_setting
from nextscale.model.transformer.config import TransformerConfig

if TYPE_CHECKING:
    from nextscale.model.transformer.model import NextScaleTransformer

UNFIT_EXPERTS = ("model.active_experts", "Use another number, such as 2")


def apply_options(start: TransformerConfig, model: Model, *, is_trained: bool) -> TransformerConfig:
    """Return the configuration `start` with the recipe's options applied. Null options are left unchanged.

    If `is_trained` is true, the model also keeps the input features and extra inputs that it was trained
    with.

    Raises:
        UserError: an option has a value that the configuration rejects.
    """
    options = model.options()
    if is_trained:
        options["input_features"] = start.input_features
        options["extra_inputs"] = (*start.extra_inputs, *(model.extra_inputs or ()))
    with blame_setting("model", "Change the recipe"):
        return replace(start, **options)


def reconfigure_transformer(
    transformer: NextScaleTransformer, model: Model, seed: int
) -> NextScaleTransformer:
    """Convert an existing transformer to the recipe's KV heads, experts and other options.

    Added weights are initialised so that they do not change the model's output.

    Raises:
        UserError: the transformer's weights are incompatible with one of the settings.
    """
    if (kv_heads := model.sizes and model.sizes.kv_heads) and kv_heads != transformer.config.kv_heads:
        with blame_setting("model.sizes.kv_heads", "Set it to null to keep the initial model's KV heads"):
            transformer = transformer.with_kv_heads(kv_heads)
    transformer = with_experts_of(model, transformer, seed).with_extra_inputs(model.extra_inputs or (), seed)
    transformer = transformer.with_passes(model.passes or transformer.config.passes, seed)
    with blame_setting("model", "Set the option to null to keep the initial model's value"):
        return transformer.with_config(apply_options(transformer.config, model, is_trained=True))


def with_experts_of(model: Model, transformer: NextScaleTransformer, seed: int) -> NextScaleTransformer:
    """Upcycle a dense transformer to the recipe's mixture of experts, without changing its output.

    The transformer is returned unchanged if the recipe has no experts, or if it already has the same experts.

    Raises:
        UserError: the transformer has different experts, or its widths cannot be divided among the experts.
    """
    own = transformer.config.experts, transformer.config.active_experts
    if not (model.experts and model.active_experts) or own == (model.experts, model.active_experts):
        return transformer
    if transformer.config.experts:
        what = f"the model to start from has {own[0]} experts, of which {own[1]} are active"
        raise UserError(what, "model.experts", "Use these numbers, or start from a dense model")
    with blame_setting(*UNFIT_EXPERTS):
        return transformer.with_experts(model.experts, model.active_experts, seed)
