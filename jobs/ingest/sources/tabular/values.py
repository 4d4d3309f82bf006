"""Test the types of Arrow columns, and convert their values to Python and to JSON, whatever the type."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Any

import pyarrow as pa

from nextscale.jobs.ingest.sources import canonical, caption_text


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


def metadata_json(cells: Mapping[str, Any], without: Collection[str]) -> str | None:
    """Serialise a row's columns, except those in `without`, as JSON. Null and binary values are omitted."""
    values = json_value({name: value for name, value in cells.items() if name not in without})
    return canonical({name: value for name, value in values.items() if value is not None})


def caption_in(cell: Any) -> tuple[str | None, str | None]:
    """Decode a typed cell as a caption, and return `(text, problem)`. A list gives its first text."""
    if isinstance(cell, list):
        cell = next((one for one in cell if one is not None), None)
    data = cell.encode("utf-8", "surrogateescape") if isinstance(cell, str) else cell
    return caption_text(data) if isinstance(data, bytes) else (None, None)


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
