"""Translate a published language model's config into ours, and reject features that our decoder lacks."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from nextscale.model.hub import local_folder
from nextscale.model.transformer.config import CONFIG_FILE, TransformerConfig

_QWEN2 = ("qwen2", "qwen2_5_vl", "qwen2_5_vl_text")
_QWEN3 = ("qwen3", "qwen3_vl_text")
_DECODERS = ("llama", *_QWEN2, *_QWEN3)
_MODELS = ("llama", "qwen2", "qwen2_5_vl", "qwen3", "qwen3_vl", "idefics3", "smolvlm")


def decoder_fields(name: str | Path) -> dict[str, Any]:
    """Read a published checkpoint's config, and return the matching `TransformerConfig` fields by name.

    Raises:
        ValueError: the model does not exist, or differs from what our decoder computes.
    """
    whole = _read(name)
    text = whole.get_text_config()
    if text.model_type not in _DECODERS:
        raise _unsupported_error(name, f"has a {text.model_type} language model")
    _require_supported_options(name, whole, text)
    try:
        return {
            "hidden": text.hidden_size,
            "layers": text.num_hidden_layers,
            "intermediate": text.intermediate_size,
            "text_vocabulary": text.vocab_size,
            "norm_epsilon": text.rms_norm_eps,
            "tie_embeddings": whole.tie_word_embeddings,
            **_attention(text),
            **_positions(text),
        }
    except (KeyError, TypeError, ZeroDivisionError) as error:
        raise ValueError(f"{str(name)!r} has an invalid {CONFIG_FILE}: {error!r}") from error


def _read(name: str | Path) -> Any:
    """Load a checkpoint's config with transformers, which handles older key names and class defaults."""
    from transformers import AutoConfig, PreTrainedConfig

    from nextscale.model.pretrained import quiet

    folder = local_folder(name, weights=False)
    if not (folder / CONFIG_FILE).is_file():
        raise ValueError(f"{str(name)!r} has no {CONFIG_FILE}")
    try:
        with quiet():
            kind = PreTrainedConfig.get_config_dict(folder)[0].get("model_type")
            if kind in _MODELS:
                return AutoConfig.from_pretrained(folder, trust_remote_code=False)
    except Exception as error:  # transformers passes on exceptions of the libraries it uses
        why = " ".join(str(error).split())
        raise ValueError(f"{str(name)!r} has an invalid {CONFIG_FILE}: {why}") from error
    raise _unsupported_error(name, f"is of type {kind}" if kind else "has no model_type")


def _unsupported_error(name: str | Path, what: str) -> ValueError:
    return ValueError(f"{str(name)!r} {what}; supported are {', '.join(_MODELS)}")


def _require_supported_options(name: str | Path, whole: Any, text: Any) -> None:
    """Raise ValueError if a checkpoint's config uses an option that our decoder does not implement."""
    if any(getattr(config, "quantization_config", None) for config in (whole, text)):
        raise ValueError(f"{str(name)!r} is quantised, but only float32, bfloat16 and float16 are supported")
    rope = text.rope_parameters
    facts: list[tuple[str, Any, tuple[Any, ...]]] = [
        ("hidden_act", text.hidden_act, ("silu", "swish")),
        # Text has equal positions on all axes, so the sections of mrope make no difference.
        ("rope_type", rope.get("rope_type"), ("default", "mrope", "llama3")),
        ("partial_rotary_factor", rope.get("partial_rotary_factor", 1.0), (1.0,)),
        ("mlp_bias", getattr(text, "mlp_bias", False), (False,)),
        *(("a layer", kind, ("full_attention",)) for kind in getattr(text, "layer_types", None) or ()),
    ]
    for fact, found, known in facts:
        if found not in known:
            supported = " or ".join(map(repr, known))
            raise ValueError(f"{str(name)!r}: {fact} is {found!r}, but only {supported} is supported")


def _attention(text: Any) -> dict[str, Any]:
    heads, width = text.num_attention_heads, getattr(text, "head_dim", None)
    return {
        "heads": heads,
        "kv_heads": text.num_key_value_heads,
        "head_channels": None if width == text.hidden_size / heads else width,
        "attention_bias": "qkv" if text.model_type in _QWEN2 else "all" if text.attention_bias else "none",
        "qk_norm": text.model_type in _QWEN3,
    }


def _positions(text: Any) -> dict[str, Any]:
    rope, length = text.rope_parameters, text.max_position_embeddings
    # An image takes thousands of positions but advances RoPE only by its number of scales, so a short context
    # does not limit images. Qwen2.5 keeps its own limit, to match models that are already stored.
    if text.model_type not in _QWEN2:
        length = max(length, TransformerConfig.max_positions)
    fields = {"rope_theta": float(rope["rope_theta"]), "max_positions": length}
    if rope["rope_type"] != "llama3":
        return fields
    return fields | {
        "rope_slowdown": float(rope["factor"]),
        "rope_short_wave": rope["original_max_position_embeddings"] / rope["high_freq_factor"],
        "rope_long_wave": rope["original_max_position_embeddings"] / rope["low_freq_factor"],
    }
