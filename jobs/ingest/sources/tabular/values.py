"""Convert table values to text and JSON, whatever the column type."""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Mapping
from typing import Any

import pyarrow as pa

from nextscale.jobs.ingest.sources import caption_text

Row = Mapping[str, Any]
"""A table row, as Arrow scalars keyed by column name."""


def text(value: Any) -> tuple[str | None, str | None]:
    """Decode an Arrow scalar as a caption, and return `(text, problem)`.

    Both are None if the scalar is null or not text.
    """
    data = text_bytes(value)
    return (None, None) if data is None else caption_text(data)


def text_bytes(scalar: Any) -> bytes | None:
    """Return the raw bytes of an Arrow text scalar, or None if it is null or not text.

    The bytes may be invalid UTF-8. A list, as in datasets with several captions, gives its first text.
    """
    scalar = _bare(scalar)
    if scalar is None or not holds_captions(scalar.type):
        return None
    if is_list(scalar.type):
        return next((data for data in map(text_bytes, scalar.values) if data is not None), None)
    return bytes(scalar.as_buffer().to_pybytes())


def texts(scalar: Any) -> list[str | None]:
    """Decode an Arrow list scalar to strings, with None for nulls. Invalid UTF-8 is replaced."""
    values = _bare(scalar)
    data = map(text_bytes, values.values if values is not None else ())
    return [one.decode("utf-8", "replace") if one is not None else None for one in data]


def picture_bytes(scalar: Any) -> bytes | None:
    """Return the image bytes in an Arrow scalar, which holds plain bytes or a Hugging Face image struct."""
    scalar = _bare(scalar)
    if scalar is not None and pa.types.is_struct(scalar.type):
        scalar = _bare(scalar["bytes"])
    return None if scalar is None else bytes(scalar.as_buffer().to_pybytes())


def holds_text(type_: pa.DataType) -> bool:
    """Return whether an Arrow type can be read as text: strings, bytes, or only nulls."""
    return is_text(type_) or is_bytes(type_) or bool(pa.types.is_null(_bare_type(type_)))


def holds_captions(type_: pa.DataType) -> bool:
    """Return whether an Arrow type can be read as captions: text, or lists of texts."""
    return holds_text(type_) or holds_texts(type_)


def holds_texts(type_: pa.DataType) -> bool:
    """Return whether an Arrow type holds lists of texts, or only nulls."""
    lists = is_list(type_) and holds_text(_bare_type(type_).value_type)
    return lists or bool(pa.types.is_null(_bare_type(type_)))


def holds_pictures(type_: pa.DataType) -> bool:
    """Return whether an Arrow type can hold images: bytes, or a struct with a binary field `bytes`."""
    bare = _bare_type(type_)
    if pa.types.is_struct(bare) and bare.get_field_index("bytes") >= 0:
        bare = bare.field("bytes").type
    return is_bytes(bare)


def is_text(type_: pa.DataType) -> bool:
    """Return whether an Arrow type is any of Arrow's string types."""
    return _bare_type(type_) in (pa.string(), pa.large_string(), pa.string_view())


def is_bytes(type_: pa.DataType) -> bool:
    """Return whether an Arrow type is any of Arrow's binary types."""
    bare = _bare_type(type_)
    variable = bare in (pa.binary(), pa.large_binary(), pa.binary_view())
    return variable or bool(pa.types.is_fixed_size_binary(bare))


def is_list(type_: pa.DataType) -> bool:
    """Return whether an Arrow type is any of Arrow's list types."""
    bare = _bare_type(type_)
    views = (pa.types.is_list_view, pa.types.is_large_list_view)
    kinds = (pa.types.is_list, pa.types.is_large_list, pa.types.is_fixed_size_list, *views)
    return any(kind(bare) for kind in kinds)


def _bare_type(type_: pa.DataType) -> pa.DataType:
    """Return the underlying value type of an Arrow type, without dictionary encoding or extension types."""
    while True:
        if pa.types.is_dictionary(type_):
            type_ = type_.value_type
        elif isinstance(type_, pa.BaseExtensionType):
            type_ = type_.storage_type
        else:
            return type_


def _bare(scalar: Any) -> Any:
    """Unwrap a dictionary or extension scalar to its underlying scalar. Return None if it is null."""
    while scalar is not None and scalar.is_valid:
        if not isinstance(scalar, pa.DictionaryScalar | pa.ExtensionScalar):
            return scalar
        scalar = scalar.value
    return None


def to_rows(batch: pa.RecordBatch) -> list[dict[str, Any]]:
    """Convert a batch to rows of Python values. Invalid UTF-8 in a string becomes lone surrogates."""
    try:
        return list(batch.to_pylist())
    # Converting value by value is slow, but a bad value then does not affect the others.
    except ValueError, OverflowError, KeyError:
        rows = zip(*batch.columns, strict=True)
        return [dict(zip(batch.schema.names, map(_to_python, row), strict=True)) for row in rows]


def _to_python(scalar: Any) -> Any:
    scalar = _bare(scalar)
    if scalar is None:
        return None
    if is_text(scalar.type):
        return scalar.as_buffer().to_pybytes().decode("utf-8", "surrogateescape")
    # Elements are converted one by one, so that a bad value does not affect the others.
    if is_list(scalar.type):
        return [_to_python(one) for one in scalar.values]
    try:
        if pa.types.is_struct(scalar.type):
            return {name: _to_python(one) for name, one in scalar.items()}
        return scalar.as_py()
    except ValueError, OverflowError, KeyError:
        # Examples are a year beyond 9999, an unknown time zone, and two fields with the same name.
        return None


def metadata_json(row: Row, without: Collection[str]) -> str | None:
    """Serialise a row's columns, except those in `without`, as JSON. Null and binary values are omitted."""
    values = {name: plain(scalar) for name, scalar in row.items() if name not in without}
    return canonical({name: value for name, value in values.items() if value is not None})


def canonical(values: Mapping[str, Any]) -> str | None:
    """Serialise a mapping as compact JSON with sorted keys. Return None if the mapping is empty."""
    if not values:
        return None
    return json.dumps(values, ensure_ascii=False, sort_keys=True, separators=(",", ":"), allow_nan=False)


def plain(scalar: Any) -> Any:
    """Convert an Arrow scalar to a JSON value, or to None if JSON cannot express it.

    Invalid UTF-8 is replaced.
    """
    scalar = _bare(scalar)
    if scalar is None:
        return None
    if is_text(scalar.type):
        return scalar.as_buffer().to_pybytes().decode("utf-8", "replace")
    # Elements are converted one by one, so that a bad value does not affect the others.
    if is_list(scalar.type):
        return [plain(one) for one in scalar.values]
    try:
        if pa.types.is_struct(scalar.type):
            return {name: plain(one) for name, one in scalar.items()}
        return json_value(scalar.as_py())
    except ValueError, OverflowError, KeyError:
        # Examples are a year beyond 9999, an unknown time zone, and two fields with the same name.
        return None


def json_value(value: Any) -> Any:
    """Make a Python value JSON-safe: NaN, infinity and bytes become None, and times and decimals text."""
    if value is None or isinstance(value, bytes):
        return None
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, Mapping):
        return {_utf8(str(name)): json_value(one) for name, one in value.items()}
    if isinstance(value, list | tuple):
        return [json_value(one) for one in value]
    if isinstance(value, str):
        return _utf8(value)
    return value if isinstance(value, bool | int) else str(value)


def _utf8(text: str) -> str:
    """Replace the lone surrogates in a text, which JSON can encode but UTF-8 cannot."""
    return text.encode("utf-8", "replace").decode()
