"""Define the columns of each family's Parquet export, and convert edits and dialogues to rows."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import pyarrow as pa

from nextscale.infra.outputs.document import Document, TextSegment

Row = dict[str, Any]

_IMAGE = pa.struct([("bytes", pa.binary()), ("path", pa.string())])
_PART = pa.struct([("type", pa.string()), ("text", pa.string())])
_MESSAGE = pa.struct([("role", pa.string()), ("content", pa.list_(_PART))])

_CREDIT = dict.fromkeys(("license", "author", "origin"), pa.string())
_LABELS = dict.fromkeys(("task", "subset", "source"), pa.string())
_COLUMNS = {
    "t2i": {"image": _IMAGE}
    | dict.fromkeys(("text", "source", "topic"), pa.string())
    | dict.fromkeys(("width", "height"), pa.int32()),
    "edit": {"input_images": pa.list_(_IMAGE), "instruction": pa.string(), "output_image": _IMAGE}
    | _LABELS
    | {"group": pa.string()},
    "understanding": {"messages": pa.list_(_MESSAGE), "images": pa.list_(_IMAGE)} | _LABELS,
}


def build_schema(family: str) -> pa.Schema:
    """Build the schema of a family's export, with the metadata that `datasets` needs to decode its images."""
    columns = _COLUMNS[family] | _CREDIT
    features = {name: _describe_feature(kind) for name, kind in columns.items()}
    return pa.schema(columns.items(), {"huggingface": json.dumps({"info": {"features": features}})})


def _describe_feature(kind: pa.DataType) -> Any:
    """Return the JSON form of the `datasets` feature for an Arrow type."""
    if kind == _IMAGE:
        return {"_type": "Image"}
    if pa.types.is_list(kind):
        return [_describe_feature(kind.value_type)]  # Unlike `List`, this form also loads before version 4.
    if pa.types.is_struct(kind):
        return {field.name: _describe_feature(field.type) for field in kind}
    return {"_type": "Value", "dtype": str(kind)}


def _build_edit_row(document: Document, images: Sequence[Row]) -> Row:
    (instruction,) = (one.text for one in document.segments if isinstance(one, TextSegment))
    columns = {"input_images": images[:-1], "instruction": instruction, "output_image": images[-1]}
    return columns | _read_labels(document) | {"group": document.metadata.get("group", "")}


def _build_dialogue_row(document: Document, images: Sequence[Row]) -> Row:
    """Split a dialogue into messages. Each supervised text is an answer, and the rest is the user's."""
    messages: list[Row] = []
    question: list[Row] = []
    for segment in document.segments:
        if not isinstance(segment, TextSegment):
            question.append({"type": "image"})
        elif not segment.loss:
            question.append({"type": "text", "text": segment.text})
        else:
            answer = [{"type": "text", "text": segment.text}]
            messages += [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
            question = []
    return {"messages": messages, "images": images} | _read_labels(document)


def _read_labels(document: Document) -> Row:
    return {name: document.metadata.get(name) or "" for name in _LABELS}


ROW_BUILDERS: Mapping[str, Callable[[Document, Sequence[Row]], Row]] = {
    "edit": _build_edit_row,
    "understanding": _build_dialogue_row,
}
"""The function that converts a document and its images, in order, to a row without the credit, by family."""
