"""Read a user's file of prompts: one prompt per line, JSON records, or a table with a `prompt` column."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files.text import decode_file, split_lines
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.files import DAMAGE
from nextscale.jobs.ingest.sources.table_reader import iter_table
from nextscale.jobs.ingest.sources.tabular.columnar import is_columnar
from nextscale.jobs.ingest.sources.tabular.columns import column_key, format_columns
from nextscale.jobs.ingest.sources.text_files.delimited import is_table, open_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json
from nextscale.jobs.ingest.sources.text_files.lines import Opener, open_content, require_text
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

MAX_BYTES = 1 << 30

_COLUMNS = ("prompt", "prompts", "caption", "text")
_NUMBER = re.compile(r"[-+.\d\s]*\d\s*")
_FIX = "Correct or remove this line"
_NOT_UTF8 = "not UTF-8, and the encoding cannot be detected"


def read_prompt_file(path: Path) -> list[tuple[str, str | dict[str, Any]]]:
    """Read a file of prompts, and return a (`file:line`, prompt) pair for each.

    A prompt is the text of a line. For JSON and tables, it is a record that has the text under `prompt`.

    Raises:
        UserError: the file cannot be read or parsed. The error names the line, if there is one.
    """
    try:
        data = path.read_bytes()  # read only once, because the path may be a pipe

        def opener(_uri: str) -> io.BytesIO:
            return io.BytesIO(data)

        if is_columnar(path.name):
            return list(_records(str(path), opener))
        with open_content(str(path), 0, opener) as stream:
            content = stream.read(MAX_BYTES + 1)
        if len(content) > MAX_BYTES:
            raise UserError(f"over {MAX_BYTES:,} bytes", str(path), "Use fewer prompts")
        require_text(content, str(path))
        if is_json(path.name):
            return list(_records(str(path), opener))
        rows = _rows(str(path), opener) if is_table(path.name) else None
    except DAMAGE as error:
        raise UserError(
            f"cannot read the prompts ({one_line(error)})", str(path), "Check the file"
        ) from error
    return list(_lines(str(path), content)) if rows is None else list(rows)


def _lines(file: str, content: bytes) -> Iterator[tuple[str, str]]:
    try:
        text = decode_file(content)
    except UnicodeDecodeError as error:
        line = len(content[: error.start + 1].splitlines())
        raise UserError(
            f"cannot read the prompts ({_NOT_UTF8})", f"{file}:{line}", "Save it as UTF-8"
        ) from error
    return ((f"{file}:{number}", line) for number, line in enumerate(split_lines(text), 1) if line.strip())


def _records(file: str, opener: Opener) -> Iterator[tuple[str, dict[str, Any]]]:
    for row in iter_table(file, by_line=True, max_row_bytes=MAX_BYTES, opener=opener):
        place, record = f"{file}:{row.start + 1}", row.cells
        if row.reason in ("damaged", "not_parquet"):
            raise UserError(f"cannot read the prompts ({row.detail})", file, "Check the file")
        if row.reason:
            raise UserError(str(row.detail) if row.value is None else 'expected {"prompt": ...}', place, _FIX)
        spelled = next(
            (key for key in record if column_key(key) == "prompt" and "prompt" not in record), None
        )
        yield place, {"prompt" if key == spelled else key: value for key, value in record.items()}


def _rows(file: str, opener: Opener) -> list[tuple[str, dict[str, Any]]] | None:
    """Read a delimited table as (`file:line`, record) pairs.

    Return None if the file is really one prompt per line, with or without commas in the prompts.
    """
    table = open_table(file, _COLUMNS, opener)
    column, rows = table.find(*_COLUMNS), list(table.rows())
    if column is None:
        values = [row.cells for row in rows[not table.has_header :]]
        has_numbers = any(
            all(_NUMBER.fullmatch(one.get(name, "")) for one in values) for name in table.columns if values
        )
        has_header = len(table.columns) > 1 and table.has_header and not any(row.problem for row in rows)
        if has_header or has_numbers or (rows and is_workbook(file)):
            names = table.columns if table.has_header else rows[0].cells.values()
            fix = "Name the prompts' column `prompt`, or use the extension .txt for one prompt per line"
            raise UserError(f"no column 'prompt' among {format_columns(names)}", file, fix)
        return None
    found = []
    for row in rows:
        place, cells = f"{file}:{row.line}", {name: cell for name, cell in row.cells.items() if cell.strip()}
        if row.problem or not all(map(is_text, cells.values())):
            raise UserError(row.problem or _NOT_UTF8, place, _FIX)
        found.append((place, {"prompt" if name == column else name: cell for name, cell in cells.items()}))
    return found
