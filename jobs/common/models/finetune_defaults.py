"""Read `finetune.json`, in which an exported model recommends settings for the recipe `finetune`.

The file is optional. A model may come from a stranger, so the file can only set the keys in `ALLOWED_KEYS`.
None of them names a path, an address or code.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from pydantic import Field, JsonValue, ValidationError, field_validator

from nextscale.infra.config.section import Section
from nextscale.infra.errors import UserError
from nextscale.infra.files.text import decode_text
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.models.resolve import resolve
from nextscale.model.exports.resolve import Export
from nextscale.model.hub import UnavailableError

FILE = "finetune.json"
FORMAT = 1
_MAX_BYTES = 65_536

_KEYS_BY_SECTION = {
    "curation.t2i.captions": ("fallback",),
    "tokens": ("views",),
    "tokens.self_correction": ("probability", "share", "top_k"),
    "replay": ("share",),
    "stages.finetune": (
        *("steps", "optimizer", "learning_rate", "warmup_steps", "decay", "final_learning_rate"),
        *("caption_dropout", "scale_reweight"),
    ),
    "evaluation.sampling": ("guidance", "final_guidance", "temperature", "final_temperature"),
}
ALLOWED_KEYS = tuple(f"{section}.{key}" for section, keys in _KEYS_BY_SECTION.items() for key in keys)


class FinetuneSettings(Section):
    """The recipe values that an exported model recommends for fine-tuning it, from its `finetune.json`.

    The values are keyed by dotted recipe key.
    """

    format: int = FORMAT
    reason: str = ""
    """An explanation of the settings, for people who read the file."""
    always: dict[str, JsonValue] = Field(default={})
    """The recommended recipe values, by dotted key, that apply to fine-tuning with or without a LoRA."""
    without_lora: dict[str, JsonValue] = Field(default={})
    """The additional recipe values, by dotted key, that are recommended only if all weights are trained."""

    @field_validator("always", "without_lora")
    @classmethod
    def _check_keys(cls, values: dict[str, JsonValue]) -> dict[str, JsonValue]:
        if unknown := [key for key in values if key not in ALLOWED_KEYS]:
            raise ValueError(f"a model may not set {unknown[0]!r}, but only {', '.join(ALLOWED_KEYS)}")
        return values


def read_finetune_settings(model: str, has_lora: bool) -> dict[str, Any]:
    """Return the recipe values that a model recommends, by dotted key. Without the file, there are none.

    Args:
        model: the name of a shipped model, a folder, or a name on Hugging Face.
        has_lora: whether the fine-tuning trains a LoRA instead of all weights.

    Raises:
        UserError: the file is invalid or too large, or a newer release wrote it.
    """
    try:
        found = resolve(model)
    except UnavailableError:  # The checks before a run report a missing model.
        return {}
    path = Path(found.folder) / FILE
    if not isinstance(found, Export) or not path.is_file():
        return {}
    try:
        if path.stat().st_size > _MAX_BYTES:
            raise ValueError(f"it has more than {_MAX_BYTES:,} bytes")
        data = require_json_format(decode_text(path.read_bytes()).encode(), FORMAT, "this file", str(path))
        settings = FinetuneSettings.model_validate_json(data)
    except (OSError, ValueError) as error:
        first = error.errors()[0] if isinstance(error, ValidationError) else None
        why = f"{'.'.join(map(str, first['loc'])) or 'JSON'}: {first['msg']}" if first else error
        fix = "Correct the file, or delete it to use the recipe's own settings"
        raise UserError(f"cannot be read ({why})", str(path), fix) from error
    return settings.always | ({} if has_lora else settings.without_lora)
