"""Tell the user how to map the columns of a table that no known layout fits."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from itertools import islice
from typing import cast

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.mapped.cells import list_columns
from nextscale.jobs.ingest.sources.settings import Columns, TableSource
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type
from nextscale.jobs.ingest.sources.survey.setting import SOURCES, flow_yaml
from nextscale.jobs.ingest.sources.table_reader import first_rows, is_any_table
from nextscale.jobs.ingest.sources.tabular.columns import format_columns

_USUAL_ROLES = ("caption", "images")
"""The optional roles that most tables have, and that the suggested mapping therefore includes."""
_OPENED = 8


def advise_mapping(files: Sequence[FileInfo], family: str, uri: str) -> str | None:
    """Describe the columns of the largest table, and the `inspect` command that maps them for a family.

    Return None if there is no readable table among the files.
    """
    tables = [file for file in files if is_any_table(file) and file_type(file.uri) is not FileType.DOCUMENT]
    found = (
        list(dict.fromkeys(name for row in first_rows(table) for name in list_columns(row.cells)))
        for table in islice(sorted(tables, key=lambda file: -file.bytes), _OPENED)
    )
    if not (columns := next(filter(None, found), None)):
        return None
    source = next(one for one in SOURCES[family] if issubclass(one, TableSource))
    roles = cast("type[Columns]", source.model_fields["columns"].annotation).model_fields
    usual = [role for role, field in roles.items() if field.is_required() or role in _USUAL_ROLES]
    mapping = flow_yaml(dict.fromkeys(usual, "COLUMN"))
    optional = ", ".join(role for role in roles if role not in usual)
    return (
        f"The columns are {format_columns(columns)}. Fill in their roles: "
        f"nextscale inspect {shlex.quote(uri)} --family {family} --set 'columns={mapping}'"
        + (f" (further roles: {optional})" if optional else "")
    )
