"""Find the pretrained models that come with this package.

Each is an export in `model/weights/`, and is named after its folder. A name is never reused for other
weights, so fingerprints and users' programs can rely on it.
"""

from __future__ import annotations

from pathlib import Path

DEFAULT_MODEL = "scenes"
"""The shipped model used for generation if no model is named.

The defaults of recipes and of Python functions are set separately, and do not change with it.
"""

SETTINGS = "generate.json"
"""The name of the settings file that marks a folder as an exported model."""

WEIGHTS_FOLDER = Path(__file__).parents[3] / "model" / "weights"
"""The folder that holds the weights of all shipped models."""

_EARLIER_FOLDER = "/jobs/models/"
_FIRST_MODEL = "builtin"
_PARTS = ("transformer", "joint", "decoder", "semantic", "diffusion", "text")
_MODEL_FILE_PATTERNS = (
    SETTINGS,
    "config.json",
    "manifest.parquet",
    "tokenizer*.json",
    "vocab.*",
    "*.safetensors",
)


def shipped_models() -> dict[str, Path]:
    """Return the folder of each shipped model by its name, with the default model first."""
    folders = sorted(file.parent for file in WEIGHTS_FOLDER.glob(f"*/{SETTINGS}"))
    return {one.name: one for one in sorted(folders, key=lambda one: one.name != DEFAULT_MODEL)}


def find_shipped(name: str) -> Path | None:
    """Return the folder of the shipped model `NAME` or its part `NAME/part`, or None for any other name.

    The folder of a part may not exist. `builtin` always means the shipped model. The other names were added
    later, so a user's model at the same relative path takes precedence. A home or an image folder with that
    name is not a model, and does not shadow the shipped one.
    """
    name = resolve_earlier_path(name)
    model, _, part = name.rstrip("/").partition("/")
    if model == _FIRST_MODEL:
        return WEIGHTS_FOLDER / name
    if part not in ("", *_PARTS) or model not in shipped_models() or _is_model(model) or _is_model(name):
        return None
    return export_part(WEIGHTS_FOLDER / model, part) if part else WEIGHTS_FOLDER / model


def resolve_earlier_path(name: str) -> str:
    """Convert the path that a shipped model had up to release 0.5.0 to its name. Keep any other name."""
    _, found, below = f"/{name}".rpartition(_EARLIER_FOLDER)
    return below if found and not Path(name).expanduser().exists() else name


def is_shipped_model(name: str) -> bool:
    """Return whether a name refers to a whole shipped model, and not to one of its parts."""
    return "/" not in name and find_shipped(name) is not None


def export_part(export: str | Path, part: str) -> Path:
    """Return the folder of one part of an exported model. A missing `decoder` falls back to `joint`."""
    folder = Path(export) / part
    return folder.with_name("joint") if part == "decoder" and not folder.exists() else folder


def _is_model(path: str) -> bool:
    return Path(path).is_file() or any(any(Path(path).glob(pattern)) for pattern in _MODEL_FILE_PATTERNS)
