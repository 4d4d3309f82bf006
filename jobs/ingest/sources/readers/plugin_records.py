"""Validate the dictionaries that a source plug-in yields, and convert them to records.

This code runs in the plug-in's process.
"""

from __future__ import annotations

import io
import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.outputs.splits import SPLIT, TRAIN
from nextscale.infra.plugins.return_values import BadValueError, describe_value, text
from nextscale.jobs.ingest.sources import (
    RECORD_TYPES,
    AnyRecord,
    Turn,
)
from nextscale.jobs.ingest.sources.pages.drafts import DraftBuilder, PageError
from nextscale.jobs.ingest.sources.selection.split_names import find_keyword

_FIELDS = {"name": "source", "before": "inputs", "after": "output"}


def as_record(family: str, value: Any) -> AnyRecord:
    """Convert a plug-in's dictionary to a record. Its `source` is empty if the dictionary has no `name`.

    Raises:
        BadValueError: a key is missing or unknown, or its value has the wrong type.
    """
    needed, optional = SOURCE_SPECS[family].required_keys, SOURCE_SPECS[family].optional_keys
    if not isinstance(value, Mapping):
        raise BadValueError(f"{describe_value(value)}, not a dictionary with {needed[0]!r}")
    given = {key: one for key, one in value.items() if one is not None}
    if unknown := [key for key in given if key not in ("name", *needed, *optional, SPLIT)]:
        raise BadValueError(
            f"the key {describe_value(unknown[0])}; keys are {', '.join([*needed, 'name', *optional, SPLIT])}"
        )
    if missing := [key for key in needed if key not in given]:
        raise BadValueError(f"a dictionary without {missing[0]!r}")
    if "reasoning" in given:  # This matches the form in which the other readers yield triplets.
        reasoning = {"reasoning": text(given.pop("reasoning"))}
        metadata = json.loads(_json(given.get("metadata", {}))) | reasoning
        given |= {"caption": given.pop("instruction"), "metadata": metadata}
    fields = _join_parts(given.pop("parts")) if "parts" in given else {}
    fields |= {_FIELDS.get(key, key): _CONVERT[key](one) for key, one in given.items()}
    return RECORD_TYPES[family](**{"source": "", **fields})


def _content(value: Any) -> bytes:
    """Return the file bytes for a value that is bytes, a path or a PIL image. An image is encoded as PNG."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    try:
        if isinstance(value, str | os.PathLike):
            return Path(value).read_bytes()
        if hasattr(value, "getbands"):
            return _png(value)
    except (OSError, ValueError) as error:
        what = describe_value(os.path.basename(value)) if isinstance(value, str | os.PathLike) else "an image"
        raise BadValueError(
            f"{what}, which cannot be read ({getattr(error, 'strerror', None) or error})"
        ) from error
    raise BadValueError(f"{describe_value(value)}, not bytes, a path or a PIL image")


def _png(image: Any) -> bytes:
    from PIL import ImageOps

    upright, buffer = ImageOps.exif_transpose(image), io.BytesIO()
    if upright.mode not in ("1", "L", "LA", "P", "RGB", "RGBA", "I;16"):
        upright = upright.convert("RGB")
        upright.info.pop("icc_profile", None)  # The profile describes the mode before the conversion.
    upright.save(buffer, "PNG", compress_level=3)
    return buffer.getvalue()


def _contents(values: Any) -> tuple[bytes, ...]:
    return tuple(map(_content, values if isinstance(values, list | tuple) else [values]))


def _join_parts(parts: Any) -> dict[str, Any]:
    """Convert a page's texts and images to the fields of its record. A string is always a text."""
    if not isinstance(parts, list | tuple):
        raise BadValueError(f"{describe_value(parts)}, not a list of texts and images")
    page, images = DraftBuilder(), []
    try:
        for part in parts:
            page.separate("\n\n")
            if isinstance(part, str):
                page.add_text(text(part).strip())
            else:
                images.append(_content(part))
                page.add_image((images[-1],))
    except PageError as error:
        raise BadValueError(f"a page with {error.detail}") from error
    record = page.build("").record
    return {"text": record.text, "slots": record.slots, "images": tuple(images)}


def _json(value: Any) -> str:
    try:
        if isinstance(value, Mapping):
            return json.dumps(dict(value), sort_keys=True, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError) as error:
        raise BadValueError(f"a dictionary that is not JSON ({error})") from error
    raise BadValueError(f"{describe_value(value)}, not a dictionary")


def _turns(values: Any) -> tuple[Turn, ...]:
    if not isinstance(values, list | tuple) or not values:
        raise BadValueError(
            f"{describe_value(values)}, not a list of alternating user and assistant messages"
        )
    return tuple(Turn("assistant" if n % 2 else "user", text(one)) for n, one in enumerate(values))


def _split(value: Any) -> str | None:
    """Return a record's `split`. Training data gets none, as the plug-in may yield no validation data."""
    if (split := find_keyword(text(value))) is None:
        raise BadValueError(f"the split {describe_value(value)}, not train, validation or test")
    return None if split == TRAIN else split


def _label(value: Any) -> str:
    return str(value) if isinstance(value, int | os.PathLike) else text(value)


_CONVERT: dict[str, Callable[[Any], Any]] = {
    **dict.fromkeys(("image", "after", "video"), _content),
    **dict.fromkeys(("before", "images"), _contents),
    **dict.fromkeys(("metadata", "truth"), _json),
    **dict.fromkeys(("name", "group", "subset"), _label),
    **dict.fromkeys(("caption", "instruction", "task", "text"), text),
    "turns": _turns,
    SPLIT: _split,
}
