"""Read the settings that a recipe inherits from the exported model that it fine-tunes."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.text import decode_text
from nextscale.jobs.common.fingerprints.pins import find_usable_pin
from nextscale.jobs.common.models.resolve import find_export, resolve
from nextscale.jobs.common.models.settings import Model
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.shipped_models import SETTINGS
from nextscale.model.hub import PIN, is_hub_name
from nextscale.model.levels import FrameLevel

PRETRAINED = "model.pretrained"

_DEFAULT_OPTIONS = Model(preset="tiny").options()
"""The default of each transformer option, for options that a pretrained model's configuration lacks."""
_SCENE_WORDS = frozenset(("circle", "square", "circles", "squares", "triangles"))
"""Words that show that a model was trained on prompts about the synthetic scenes.

Plurals are included because the emoji captions contain the singulars too.
"""
_TEXT_TOKENS = 1024
"""The number of tokens that a pack reserves for text, in addition to two images."""


@dataclass(frozen=True)
class ExportedModel:
    """The settings of an exported nextscale model that a recipe inherits when it fine-tunes the model."""

    values: dict[str, Any]
    """The recipe's sections `tokenizer`, `levels`, `model` and `evaluation`."""
    stage: dict[str, Any]
    """The values for each stage, except the learning rate."""
    width: int
    prompts: Any
    """The value for `replay.prompts`, or None if the model does not say which prompts it knows."""


def read_exported_model(name: str, home: str | None) -> ExportedModel | None:
    """Read a model's settings, or return None if it is no nextscale export.

    Args:
        home: the project's output directory. If it has pinned a commit of the model, that commit is read.

    Raises:
        UserError: the model does not exist, or is damaged.
    """
    commit = find_usable_pin(home, name) if home and is_hub_name(name) else None
    with blame_setting(PRETRAINED, "Check the name"):
        export = find_export(f"{name}{PIN}{commit}" if commit else name)
    return _read_export(name, Path(export.folder)) if export else None


def reads_dialogues(name: str) -> bool:
    """Return whether the transformer that a `start_from` names was trained in chat format.

    Raises:
        UserError: the model does not exist.
    """
    with blame_setting("start_from", "Check the name"):
        folder = resolve(name).transformer
    # The output of a training has its model in a subfolder.
    files = (storage.find_bytes(storage.join(folder, one)) for one in ("config.json", "model/config.json"))
    return json.loads(next(filter(None, files), b"{}")).get("dialogue") is True


def _read_export(name: str, folder: Path) -> ExportedModel:
    try:
        export, config = (
            json.loads(decode_text((folder / one).read_bytes()))
            for one in (SETTINGS, "transformer/config.json")
        )
        level = FrameLevel.model_validate(export["levels"][export["level"]])
        values = {
            "tokenizer": {"pretrained": name},
            "levels": export["levels"],
            "model": {key: config.get(key, default) for key, default in _DEFAULT_OPTIONS.items()},
            "evaluation": {"sampling": export["sampling"]},
        }
        stage = {
            "level": export["level"],
            "dialogue": config.get("dialogue", False),
            "packing": {"max_tokens": 2 * max(one.tokens for one in level.schedules()) + _TEXT_TOKENS},
        }
        prompts = "scenes" if _SCENE_WORDS.issubset(export.get("words") or ()) else export.get("prompts")
        return ExportedModel(values, stage, int(config["hidden"]), prompts or None)
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        what = f"{name} is incomplete or damaged ({type(error).__name__}: {error})"
        raise UserError(what, PRETRAINED, "Export or download the model again") from error
