"""The transformer's section of the recipe."""

from __future__ import annotations

from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, ValidationInfo, create_model, model_validator

from nextscale.infra.section import Section, Weights, is_none
from nextscale.model.transformer.config import OPTIONS, ExtraInput, InputFeatures, Passes, TransformerConfig
from nextscale.model.transformer.config import ContextMode as ContextMode


class ModelSizes(Section):
    """Sizes of the transformer that replace the preset's; null keeps one."""

    hidden: int | None = Field(default=None, ge=8, le=2**15)
    """Hidden size."""
    layers: int | None = Field(default=None, ge=1, le=256)
    """Number of decoder layers."""
    heads: int | None = Field(default=None, ge=1)
    """Attention heads; `hidden` must be an even multiple of it."""
    kv_heads: int | None = Field(default=None, ge=1)
    """Key-value heads, for grouped-query attention (GQA). A model to start from gets them too, as copies of
    its own."""
    intermediate: int | None = Field(default=None, ge=1, le=2**17)
    """Hidden size of the feed-forward layers (MLP)."""


def _parse_digits(value: Any) -> Any:
    """A recipe's numbers arrive as text, which pydantic does not convert for a `Literal`."""
    return int(value) if isinstance(value, str) and value.isdecimal() else value


def _with_other_options(section: type[Section]) -> type[Section]:
    """Add a key for each `Option` of the transformer's configuration that the section does not declare."""
    keys: dict[str, Any] = {
        name: (kind | None, Field(default=None, exclude_if=is_none))
        for name, kind in OPTIONS.items()
        if name not in section.model_fields
    }
    return create_model(
        section.__name__, __base__=section, __module__=__name__, __doc__=section.__doc__, **keys
    )


@_with_other_options
class Model(Section):
    """The transformer: randomly initialised in the size of a `preset`, or `pretrained`. Set exactly one."""

    preset: str | None = None
    """The size of a model that is trained from scratch: `tiny`, `small`, `2b` or `7b`."""
    sizes: ModelSizes | None = Field(default=None, exclude_if=is_none)
    """Changes to the preset, such as `{layers: 6}`."""
    pretrained: Annotated[str | None, Weights()] = None
    """Initial weights of the first stage, as a local folder or hub name: the language model of a Llama,
    Qwen2.5, Qwen3, Qwen2.5-VL, Qwen3-VL or SmolVLM; or a whole nextscale model, `builtin` or an export."""
    text_tokenizer: Annotated[str, Weights("text")] = Field(
        default_factory=lambda known: known.get("pretrained") or "builtin"
    )
    """`builtin`, a local folder, or a hub name that transformers' AutoTokenizer loads. Default: that of
    `pretrained`, which another must equal in its ids, or else `builtin`."""
    input_features: InputFeatures = "residual"
    """The input of a scale: only the previous scale's codes (paper 2.2), or the sum of all so far (VAR)."""
    context_mode: ContextMode = "native"
    """How a conditioning image is fed. `shifted`: like a predicted one; `native`: each scale's codes on their
    own grid; `final`: the sum of all scales on the last grid."""
    read_again: bool = False
    """Feed a generated image again, in `context_mode`, if its document continues, as stories and videos do.
    Otherwise later tokens cannot attend to its finest codes, 41% of those at 1024x1024. Such documents become
    about twice as long."""
    extra_inputs: list[ExtraInput] | None = Field(default=None, exclude_if=is_none)
    """What a cell's input holds besides its own features, unlike in the paper: its position in the image, its
    eight neighbours, the same place in the image that is edited, and the prompt's mean embedding. Short
    trainings learn more with them. A model to start from keeps its own, and gets the others so that it
    computes the same at first."""
    separate_heads: bool | None = Field(default=None, exclude_if=is_none)
    """Whether text and codes each have their own output head and softmax in training (Figure 9), as they
    always do in generation; that saves compute. null: as the model to start from, or else no (paper 2.2)."""
    passes: Annotated[Passes, BeforeValidator(_parse_digits)] | None = Field(default=None, exclude_if=is_none)
    """The most passes in which the codes of a scale are sampled, each conditioned on the earlier ones. More
    passes give more coherent detail at the same training cost, but take more forward calls to generate. A
    grid gets no more passes than its side. null: as the model to start from, or else 1 (the paper)."""
    experts: int | None = Field(default=None, ge=4, exclude_if=is_none)
    """Experts per feed-forward layer, for a mixture of experts (MoE), such as 8; null: dense. A dense model
    to start from is upcycled, and computes the same at first."""
    active_experts: int | None = Field(default=None, ge=2, exclude_if=is_none)
    """Experts per token (top-k routing), such as 2. Together they are as wide as the dense layer."""

    def options(self) -> dict[str, Any]:
        """The options of the transformer's configuration that are not null here."""
        return {name: value for name in OPTIONS if (value := getattr(self, name)) is not None}

    def without_options_that_are_off(self) -> Self:
        """As if those options were not stated that are off both here and in a new model."""
        off = (name for name in OPTIONS if not (getattr(self, name) or getattr(TransformerConfig, name)))
        return self.model_copy(update={name: type(self).model_fields[name].default for name in off})

    @model_validator(mode="before")
    @classmethod
    def _replace_the_files_model(cls, values: Any, info: ValidationInfo) -> Any:
        """`--set model.pretrained=NAME` replaces the model of a file, with that model's text tokenizer."""
        context = info.context or {}
        overridden, written = context.get("overridden", ()), context.get("written", {}).get("model")
        if "model.pretrained" not in overridden or "model" in overridden or not isinstance(written, dict):
            return values
        if not values["pretrained"]:
            return values
        replaced = {"preset", "sizes"}
        if written.get("text_tokenizer") == (written.get("pretrained") or "builtin"):
            replaced.add("text_tokenizer")
        return {key: v for key, v in values.items() if key not in replaced or f"model.{key}" in overridden}

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.preset is not None and self.pretrained is not None:
            raise ValueError("preset and pretrained are mutually exclusive: set one of them to null")
        if self.preset is None and self.pretrained is None:
            raise ValueError("a model needs a preset or a pretrained language model")
        if self.sizes and self.pretrained:
            raise ValueError("a pretrained model has its own sizes: set sizes to null")
        if self.read_again and self.context_mode == "shifted":
            raise ValueError(
                "read_again needs `context_mode: native` or `final`; shifted adds no information"
            )
        experts, active = self.experts, self.active_experts
        if (experts is None) != (active is None):
            raise ValueError("experts and active_experts must be set together, such as 8 and 2")
        if experts and active and (experts == active or experts % active):
            raise ValueError(f"experts ({experts}) must be a larger multiple of active_experts ({active})")
        return self
