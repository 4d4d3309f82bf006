"""Tell the user how to map the columns of a table that no known layout fits."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import cast

from nextscale.infra.errors import UserError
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


class UnrecognisedError(UserError):
    """No source could be proposed for a folder. The error's advice names options of `nextscale inspect`."""

    has_table: bool = False
    """Whether the folder has a table that a mapping of its columns could read."""
    has_other_family: bool = False
    """Whether the folder has data, but of another family than the user has named."""


def advise_mapping(files: Sequence[FileInfo], family: str) -> str | None:
    """Describe the columns of the largest table, and the options of `inspect` that map them for a family.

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
        f"The columns are {format_columns(columns)}. Fill in their roles: --family {family} "
        f"--set 'columns={mapping}'" + (f" (further roles: {optional})" if optional else "")
    )
