"""The models that come with this package: every export in `jobs/models/`, by the name of its folder.

A name is never given to other weights, so recipes are fingerprinted by it, and programs can rely on it.
"""

from __future__ import annotations

from pathlib import Path

DEFAULT_MODEL = "scenes"
"""Generates where no model is named. Defaults of recipes and functions do not follow it."""

SETTINGS = "generate.json"
"""The file by which a folder is an export."""

_FOLDER = Path(__file__).parents[1] / "models"
_FIRST = "builtin"
_PARTS = ("transformer", "joint", "decoder", "semantic", "diffusion", "text")
_OF_A_MODEL = (SETTINGS, "config.json", "manifest.parquet", "tokenizer*.json", "vocab.*", "*.safetensors")


def shipped_models() -> dict[str, Path]:
    """The folder of each by its name, the default first."""
    folders = sorted(file.parent for file in _FOLDER.glob(f"*/{SETTINGS}"))
    return {one.name: one for one in sorted(folders, key=lambda one: one.name != DEFAULT_MODEL)}


def find_shipped(name: str) -> Path | None:
    """The folder that `NAME` or `NAME/part` means, if that is a shipped model; the part may be missing.

    `builtin` always means ours. Other names came later, so a user's model at the same relative path goes
    first. A home or a folder of images with that name is no model, and hides nothing.
    """
    model, _, part = name.rstrip("/").partition("/")
    if model == _FIRST:
        return _FOLDER / name
    if part not in ("", *_PARTS) or model not in shipped_models() or _is_model(model) or _is_model(name):
        return None
    return export_part(_FOLDER / model, part) if part else _FOLDER / model


def is_shipped_model(name: str) -> bool:
    """Whether a name is that of a whole shipped model."""
    return "/" not in name and find_shipped(name) is not None


def export_part(export: str | Path, part: str) -> Path:
    """The folder with a part of any export. One without a separate decoder decodes with `joint`."""
    folder = Path(export) / part
    return folder.with_name("joint") if part == "decoder" and not folder.exists() else folder


def _is_model(path: str) -> bool:
    return Path(path).is_file() or any(any(Path(path).glob(pattern)) for pattern in _OF_A_MODEL)
