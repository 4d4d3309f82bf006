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

WEIGHTS_FOLDER = Path(__file__).parents[1] / "weights"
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

_RELEASED_CHECKSUMS = {
    "3b7e226316fad445d9b7391636453d38e973f66200c86907992e3820dda1e7c1": (  # builtin
        "bf9b534364c570805bb4688602850991a30323b07848dc0024a80dea7e943027"
    ),
    "121eef8917fa907c3e5405677d91047e602671f6a80859808faf33a492f6c6fa": (  # scenes
        "1639f634905e9b5d48853c70293c85880082c50351b2d7b08eab1540da74aa22"
    ),
    "6bfa69891f142608be0ffd985ca570d8f8ade188ed9e98d0605bbd3eac7e233e": (  # small-decoder
        "088f7430f47923a55562a21031489a1d9f69d925b4d6429349f213a7cb94b67a"
    ),
}
"""The SHA-256 that fingerprints have for each shipped model's edited card, by the card's current SHA-256.

If a recipe names a model by its path, the fingerprint covers every file in the folder, including the card.
"""


def ignore_card_edits(checksum: str) -> str:
    """Convert the checksum of a shipped model's card to its released one. Keep any other checksum."""
    return _RELEASED_CHECKSUMS.get(checksum, checksum)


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
    """Convert a missing path below `jobs/models/` to a shipped model's name. Keep any other name.

    Stored recipes may name a shipped model by such a path.
    """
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
