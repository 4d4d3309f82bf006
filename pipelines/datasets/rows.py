"""Build the schema of a family's Parquet export."""

from __future__ import annotations

import json
from typing import Any

import pyarrow as pa

from nextscale.jobs.curate.behaviour import EXPORTED_IMAGE, load_behaviour

_CREDIT = dict.fromkeys(("license", "author", "origin"), pa.string())


def build_schema(family: str) -> pa.Schema:
    """Build the schema of a family's export, with the metadata that `datasets` needs to decode its images."""
    columns = {**load_behaviour(family).export_columns, **_CREDIT}
    features = {name: _describe_feature(kind) for name, kind in columns.items()}
    return pa.schema(columns.items(), {"huggingface": json.dumps({"info": {"features": features}})})


def _describe_feature(kind: pa.DataType) -> Any:
    """Return the JSON form of the `datasets` feature for an Arrow type."""
    if kind == EXPORTED_IMAGE:
        return {"_type": "Image"}
    if pa.types.is_list(kind):
        return [_describe_feature(kind.value_type)]  # Unlike `List`, this form also loads before version 4.
    if pa.types.is_struct(kind):
        return {field.name: _describe_feature(field.type) for field in kind}
    return {"_type": "Value", "dtype": str(kind)}
