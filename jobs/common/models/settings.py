"""Define the recipe's `model` section, which configures the transformer."""

from __future__ import annotations

from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, create_model, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.model.transformer.config import OPTIONS, ExtraInput, InputFeatures, Passes, TransformerConfig
from nextscale.model.transformer.config import ContextMode as ContextMode

AUTO_DECODER, SHIPPED_DECODER = "auto", "small-decoder"

LANGUAGE_MODELS = (
    "HuggingFaceTB/SmolLM2-135M-Instruct",
    "Qwen/Qwen2.5-0.5B-Instruct",
    "Qwen/Qwen2.5-1.5B-Instruct",
    "Qwen/Qwen2.5-VL-7B-Instruct",
)
"""The language models of the shipped recipes, from the smallest. Error messages suggest them."""

SmallDecoderName = Annotated[str | None, Weights("pipeline", (AUTO_DECODER, SHIPPED_DECODER))]
"""The type of the recipe key `tokenizer.small_decoder`, and of its copies in the settings of jobs."""


class ModelSizes(Section):
    """Overrides for the sizes of the transformer preset. A null value keeps the preset's size."""

    hidden: int | None = Field(default=None, ge=8, le=2**15)
    """The hidden size of the transformer."""
    layers: int | None = Field(default=None, ge=1, le=256)
    """The number of decoder layers."""
    heads: int | None = Field(default=None, ge=1)
    """The number of attention heads. `hidden` must be an even multiple of it."""
    kv_heads: int | None = Field(default=None, ge=1)
    """The number of key-value heads, for grouped-query attention (GQA).

    A model that training starts from is converted to this number by copying its own heads.
    """
    intermediate: int | None = Field(default=None, ge=1, le=2**17)
    """The hidden size of the feed-forward layers (MLP)."""


def _parse_digits(value: Any) -> Any:
    """Convert a string of digits to an int, and return any other value unchanged.

    A recipe's numbers arrive as strings, which pydantic does not convert for a `Literal`.
    """
    return int(value) if isinstance(value, str) and value.isdecimal() else value


def _with_other_options(section: type[Section]) -> type[Section]:
    """Extend a settings class with a nullable key for each transformer `Option` that it does not declare."""
    keys: dict[str, Any] = {
        name: (kind | None, Field(default=None))
        for name, kind in OPTIONS.items()
        if name not in section.model_fields
    }
    return create_model(
        section.__name__, __base__=section, __module__=__name__, __doc__=section.__doc__, **keys
    )


@_with_other_options
class Model(Section):
    """The transformer's architecture and initial weights.

    Set exactly one of `preset`, for random initialisation, and `pretrained`.
    """

    preset: str | None = None
    """The size of a model that is trained from scratch: `tiny`, `small`, `2b` or `7b`."""
    sizes: ModelSizes | None = None
    """Overrides for the preset's sizes, such as `{layers: 6}`."""
    pretrained: Annotated[str | None, Weights()] = None
    """The initial weights of the first stage, as a local folder or a Hugging Face name.

    This is either the language model of a Llama, Qwen2.5, Qwen3, Qwen2.5-VL, Qwen3-VL or SmolVLM, or a whole
    nextscale model: `builtin` or an export.
    """
    text_tokenizer: Annotated[str, Weights("text")] = Field(
        default_factory=lambda known: known.get("pretrained") or "builtin"
    )
    """The text tokenizer: `builtin`, a local folder, or a Hugging Face name that AutoTokenizer can load.

    The default is the tokenizer of `pretrained`, or `builtin` if that is not set. With `pretrained`, any
    other tokenizer must have the same token ids.
    """
    input_features: InputFeatures = "residual"
    """The input features of each scale.

    `residual` uses only the previous scale's codes (paper 2.2). `accumulated` uses the sum of all scales so
    far, as in VAR.
    """
    context_mode: ContextMode = "native"
    """The way in which a conditioning image is fed to the transformer.

    `shifted` feeds it like a predicted image. `native` feeds each scale's codes on their own grid. `final`
    feeds the sum of all scales on the last grid.
    """
    read_again: bool = False
    """Whether to feed a generated image again, in `context_mode`, if its document continues after it.

    This applies to stories and videos, and makes them about twice as long. Without it, later tokens cannot
    attend to the image's finest codes, which are 41% of its codes at 1024x1024.
    """
    extra_inputs: list[ExtraInput] | None = None
    """Additional inputs for each image token, which the paper does not have and which help short trainings.

    The choices are the token's position in the image, its eight neighbours, the same location in the image
    being edited, and the prompt's mean embedding. A model that training starts from keeps its own extra
    inputs. New ones are initialised so that they do not change its output.
    """
    separate_heads: bool | None = None
    """Whether text and image codes each have their own output head and softmax in training (Figure 9).

    Separate heads save compute, and generation always uses them. Null: the value of the model that training
    starts from, or else false (paper 2.2).
    """
    passes: Annotated[Passes, BeforeValidator(_parse_digits)] | None = None
    """The maximum number of passes in which a scale's codes are sampled.

    Each pass is conditioned on the earlier ones. More passes give more coherent detail at the same training
    cost, but generation takes more forward calls. A grid never has more passes than its side length. Null:
    the value of the model that training starts from, or else 1, as in the paper.
    """
    experts: int | None = Field(default=None, ge=4)
    """The number of experts per feed-forward layer in a mixture of experts (MoE), such as 8. Null: dense.

    A dense model that training starts from is upcycled, without changing its output.
    """
    active_experts: int | None = Field(default=None, ge=2)
    """The number of experts per token (top-k routing), such as 2.

    Together, the active experts are as wide as the dense layer.
    """

    def options(self) -> dict[str, Any]:
        """Return the `TransformerConfig` options that this section sets to a non-null value, by name."""
        return {name: value for name in OPTIONS if (value := getattr(self, name)) is not None}

    def without_options_that_are_off(self) -> Self:
        """Return a copy in which the transformer options that are turned off are reset to their defaults.

        An option is reset only if it is also off by default in `TransformerConfig`.
        """
        off = (name for name in OPTIONS if not (getattr(self, name) or getattr(TransformerConfig, name)))
        return self.model_copy(update={name: type(self).model_fields[name].default for name in off})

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
