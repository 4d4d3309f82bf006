"""Define the transformer's configuration: its sizes, and options for points that the paper leaves open."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from dataclasses import MISSING, asdict, dataclass, fields
from pathlib import Path
from typing import Annotated, Any, Literal, TypeVar, get_args, get_origin, get_type_hints

from nextscale.model.folder_format import read_config

CONFIG_FILE = "config.json"

RopeAxes = Literal["interleaved", "contiguous"]
PositionOffset = Literal["scale", "none", "all"]
InputFeatures = Literal["residual", "accumulated"]
ContextMode = Literal["shifted", "native", "final"]
AttentionBias = Literal["qkv", "none", "all"]
ExtraInput = Literal["position", "neighbours", "source", "prompt"]
Passes = Literal[1, 2, 4, 8, 16]

_T = TypeVar("_T")
Option = Annotated[_T, "option"]
"""The type annotation that marks a config field as one that a recipe can set under `model`.

The default of such a field must keep the behaviour of models that were saved before the field existed.
"""

_ALWAYS_WRITTEN = (
    *("rope_theta", "norm_epsilon", "tie_embeddings", "max_scales", "coordinate_range", "rope_axes"),
    *("position_offset", "input_features", "context_mode", "read_again", "max_positions", "dialogue"),
    *("prefix_scales", "prefix_rank"),
)
"""The optional fields that `save` writes even if they have their default values.

All others are omitted at their defaults, so that a new field does not change the bytes of a saved model.
"""

_UNSTATED: dict[str, Any] = {"width_scaled": False}
"""The values that a `config.json` means by omitting a key, where they differ from the field's default."""

_ALIGNED = 8
"""The number of which an expert's widths must be a multiple.

Grouped matrix products need rows that start at multiples of 16 bytes, which is 8 numbers in half precision.
"""


@dataclass(frozen=True, kw_only=True)
class TransformerConfig:
    """The sizes and vocabularies of the transformer, and options for points that the paper leaves open.

    The unified vocabulary consists of text ids, then `codebook_size` visual codes, then `<boi>` and `<eoi>`.
    """

    hidden: int
    layers: int
    heads: int
    kv_heads: int
    intermediate: int
    text_vocabulary: int
    codebook_size: int
    codebook_width: int
    end_id: int
    """The id of the text token that ends a document."""
    rope_theta: float = 1_000_000.0
    norm_epsilon: float = 1e-6
    tie_embeddings: bool = False
    """Whether the input embedding and the output head share their weights for text tokens."""
    max_scales: Option[int] = 18
    """The maximum number of scales of an image, each of which has an embedding."""
    coordinate_range: float = 64.0
    """The range that the RoPE coordinates of every image grid span (C in eq. 1)."""
    rope_axes: RopeAxes = "interleaved"
    """The assignment of RoPE frequencies to the three axes: alternating, or Qwen's sections (1/4, 3/8, 3/8).
    """
    position_offset: PositionOffset = "scale"
    """The RoPE axes on which an image's coordinates are shifted by its start position in the document.

    `scale` shifts only the scale axis, and `all` also rows and columns. `none` is the paper's eq. 1 as
    printed.
    """
    input_features: Option[InputFeatures] = "residual"
    """The input for predicting a scale: the previous scale's codes alone, or the sum of all previous scales.
    """
    context_mode: Option[ContextMode] = "native"
    """The input format of a context image, which the model reads but does not predict.

    `native` gives every scale's codes on their own grid. `final` gives the sum of all scales, on the last
    grid. `shifted` uses the format of a predicted image, so the finest codes are never an input.
    """
    read_again: Option[bool] = False
    """Whether a predicted image is fed to the model again, in `context_mode`, if its document continues.

    Without this, the rest of the document does not see the image's finest codes. With it, such documents are
    about twice as long.
    """
    max_positions: Option[int] = 32_768
    """The maximum number of positions in a generated document, with its prompt."""
    dialogue: bool = False
    """Whether the model was last trained on dialogues, so that prompts need the tokenizer's chat markers."""
    prefix_scales: int = 0
    """The number of coarsest scales that are generated with a low-rank adapter switched on. 0 means none."""
    prefix_rank: int = 0
    """The rank of the adapter for the first `prefix_scales` scales."""
    experts: int = 0
    """The number of experts in each feed-forward layer. 0 makes the layers dense."""
    active_experts: int = 0
    """The number of experts that process each position in a mixture-of-experts layer.

    Their widths add up to `intermediate`, the width of a dense feed-forward layer.
    """
    begin_id: int | None = None
    """The id of the text token that starts every document, if the language model was trained with one."""
    head_channels: int | None = None
    """The width of an attention head, or None for `hidden / heads`."""
    attention_bias: AttentionBias = "qkv"
    """The attention projections that have a bias: query, key and value, none, or all including the output."""
    qk_norm: bool = False
    """Whether each head's queries and keys go through an RMSNorm before they are rotated, as in Qwen3."""
    rope_slowdown: float = 1.0
    """The factor by which Llama 3.1's RoPE scaling divides the low frequencies. 1 turns scaling off."""
    rope_short_wave: float = 2048.0
    """The wavelength, in positions, up to which RoPE scaling leaves a frequency unchanged."""
    rope_long_wave: float = 8192.0
    """The wavelength, in positions, from which RoPE scaling divides a frequency by the full `rope_slowdown`.
    """
    residual_convolutions: int = 0
    """The number of convolutions that the image tokenizer applies to upsampled codes, as VAR's does.

    The transformer applies the same convolutions whenever it sums the codes of several scales.
    """
    extra_inputs: Option[tuple[ExtraInput, ...]] = ()
    """The additional features that are added to the input of each image cell.

    `position` is the cell's position in the image, and `neighbours` are the surrounding cells. The other two
    apply only to predicted images: `source` is the same location in the document's previous image, and
    `prompt` is the mean embedding of the text before the image.
    """
    separate_heads: Option[bool] = False
    """Whether training uses separate softmaxes for text ids and image codes, as generation does."""
    passes: Option[Passes] = 1
    """The maximum number of interleaved groups (passes) in which the codes of one scale are predicted.

    Each pass is conditioned on the earlier passes, and 1 predicts a whole scale at once. Small grids get
    fewer passes. See `passes.py`.
    """
    width_scaled: bool = True
    """Whether the updates of the weights for images change their outputs equally at every hidden width.

    AdamW moves each weight by about the learning rate, so a matrix's output moves in proportion to its number
    of inputs. To cancel that, the sinusoid of the number of scales is divided by the width, and the matrices
    that read the hidden width learn more slowly in a wide model. A stored model without this key has neither.
    """

    def __post_init__(self) -> None:
        if (
            min(self.heads, self.kv_heads) < 1
            or (self.head_channels is None and self.hidden % self.heads)
            or self.heads % self.kv_heads
            or self.head_width % 2
        ):
            raise ValueError(
                f"hidden {self.hidden}, heads {self.heads}, kv_heads {self.kv_heads}: each must divide "
                "the one before, and the head width must be even"
            )
        for name, id_ in (("end_id", self.end_id), ("begin_id", self.begin_id)):
            if id_ is not None and not 0 <= id_ < self.text_vocabulary:
                raise ValueError(f"{name} {id_} is not one of the {self.text_vocabulary} text ids")
        if not (self.rope_slowdown > 0 and 0 < self.rope_short_wave < self.rope_long_wave):
            raise ValueError(
                "RoPE scaling needs a positive factor, and a short wavelength below the long one"
            )
        for name, kind in _TYPES.items():
            if get_origin(kind) is Literal and getattr(self, name) not in get_args(kind):
                raise ValueError(f"{name} must be one of {get_args(kind)}, not {getattr(self, name)!r}")
        self._order_extra_inputs()
        if bool(self.prefix_scales) != bool(self.prefix_rank):
            raise ValueError("prefix_scales and prefix_rank must be set together: an adapter needs both")
        if self.read_again and self.context_mode == "shifted":
            raise ValueError("read_again needs a context_mode other than shifted, which adds no information")
        if self.experts or self.active_experts:
            self._check_experts()

    def _order_extra_inputs(self) -> None:
        """Validate `extra_inputs`, and store it as a tuple in canonical order without repeats."""
        if unknown := [name for name in self.extra_inputs if name not in get_args(ExtraInput)]:
            raise ValueError(f"extra_inputs must be among {get_args(ExtraInput)}, not {unknown[0]!r}")
        known = tuple(name for name in get_args(ExtraInput) if name in self.extra_inputs)
        object.__setattr__(self, "extra_inputs", known)

    def _check_experts(self) -> None:
        experts, active = self.experts, self.active_experts
        # The weights of a position's experts are normalised, so a single expert would not train the router.
        if not 2 <= active < experts or experts % active:
            raise ValueError(
                f"experts {experts}, active_experts {active}: at least 2 must be active, "
                "and experts must be a larger multiple of them"
            )
        if self.hidden % _ALIGNED or self.intermediate % (active * _ALIGNED):
            raise ValueError(
                f"the widths of an expert must be multiples of {_ALIGNED}: hidden {self.hidden}, "
                f"and intermediate {self.intermediate} / active_experts {active}"
            )

    @property
    def head_width(self) -> int:
        """The number of channels of one attention head."""
        return self.head_channels or self.hidden // self.heads

    @property
    def boi(self) -> int:
        """The id of the begin-of-image token."""
        return self.text_vocabulary + self.codebook_size

    @property
    def eoi(self) -> int:
        """The id of the end-of-image token."""
        return self.boi + 1

    @property
    def vocabulary(self) -> int:
        """The size of the unified vocabulary: text ids, visual codes, `<boi>` and `<eoi>`."""
        return self.boi + 2

    @classmethod
    def preset(
        cls,
        name: str,
        *,
        text_vocabulary: int,
        codebook_size: int,
        codebook_width: int,
        end_id: int,
    ) -> TransformerConfig:
        """Return the configuration of a named size (`tiny`, `small`, `2b`, `7b`) with the given vocabularies.

        Raises:
            ValueError: the preset is unknown.
        """
        if name not in _PRESETS:
            raise ValueError(f"unknown transformer preset {name!r}; choose from {', '.join(_PRESETS)}")
        sizes: dict[str, Any] = dict(zip(_PRESET_FIELDS, _PRESETS[name], strict=True))
        return cls(
            **sizes,
            text_vocabulary=text_vocabulary,
            codebook_size=codebook_size,
            codebook_width=codebook_width,
            end_id=end_id,
        )

    def save(self, folder: Path) -> None:
        """Write this configuration to `config.json` in a folder, atomically."""
        optional = {f.name: f.default for f in fields(self) if f.name not in _ALWAYS_WRITTEN}
        values = {
            name: v for name, v in asdict(self).items() if v != (optional | _UNSTATED).get(name, MISSING)
        }
        values |= {"format": 2} if self.width_scaled else {}
        text = json.dumps(values, indent=2, sort_keys=True) + "\n"
        write_atomically(folder / CONFIG_FILE, lambda path: path.write_text(text))

    @classmethod
    def load(cls, folder: Path) -> TransformerConfig:
        """Read a transformer's configuration from `config.json` in a folder.

        Raises:
            ValueError: keys are unknown or missing, or a newer release wrote the file.
        """
        path = folder / CONFIG_FILE
        values = read_config(path)
        unknown = values.keys() - {f.name for f in fields(cls)}
        if unknown:
            raise ValueError(f"{path}: unknown keys {sorted(unknown)}")
        try:
            return cls(**_UNSTATED | values)
        except TypeError as error:
            raise ValueError(f"{path}: {error}") from error


_TYPES = get_type_hints(TransformerConfig)
_MARKED_TYPES = get_type_hints(TransformerConfig, include_extras=True)
OPTIONS = {name: _TYPES[name] for name, kind in _MARKED_TYPES.items() if get_origin(kind) is Annotated}
"""The type of each config field that a recipe can set (those marked with `Option`), keyed by name."""


def write_atomically(path: Path, write: Callable[[Path], object]) -> None:
    """Write a file atomically: let `write` fill a temporary file, sync it, then rename it to `path`."""
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
    try:
        write(temporary)
        with temporary.open("rb") as file:
            os.fsync(file.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)


_PRESET_FIELDS = ("hidden", "layers", "heads", "kv_heads", "intermediate", "rope_theta")
_PRESETS = {
    "tiny": (192, 4, 3, 1, 512, 100.0),
    "small": (768, 12, 12, 4, 2048, 100_000.0),
    "2b": (2048, 28, 16, 2, 8192, 1_000_000.0),
    "7b": (3584, 28, 28, 4, 18944, 1_000_000.0),
}
"""The width, layers, heads, key-value heads, feed-forward width and RoPE theta of each named model size.

`7b` has the shapes of Qwen2.5-7B. The small presets have a lower `rope_theta`, because they have few
frequencies, and low frequencies cannot tell cells apart.
"""
