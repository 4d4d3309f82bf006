"""Read a user's file of prompts: one prompt per line, JSON records, or a table with a `prompt` column."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files.text import decode_file, split_lines
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.files import DAMAGE
from nextscale.jobs.ingest.sources.tabular.columns import column_key, format_columns
from nextscale.jobs.ingest.sources.text_files.delimited import is_table, open_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, iter_lines
from nextscale.jobs.ingest.sources.text_files.lines import Opener, open_content, require_text

MAX_BYTES = 1 << 30
MAX_DEPTH = 100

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
    for number, line in enumerate(iter_lines(file, MAX_BYTES, opener), 1):
        if not line:
            continue
        place, too_deep = f"{file}:{number}", f"nested more than {MAX_DEPTH} levels deep"
        try:
            # Tools that export tables write NaN for empty cells.
            record = json.loads(line, parse_constant=lambda _: None)
        except RecursionError:
            raise UserError(too_deep, place, _FIX) from None
        except UnicodeDecodeError as error:
            raise UserError(_NOT_UTF8, place, "Save it as UTF-8") from error
        except ValueError as error:
            start = line[:60].decode("utf-8", "replace")
            raise UserError(f"{one_line(error)}, so this is not JSON: {start!a}", place, _FIX) from error
        if not isinstance(record, dict):
            raise UserError('expected {"prompt": ...}', place, _FIX)
        if _is_too_deep(record):
            raise UserError(too_deep, place, _FIX)
        spelled = next(
            (key for key in record if column_key(key) == "prompt" and "prompt" not in record), None
        )
        yield place, {"prompt" if key == spelled else key: value for key, value in record.items()}


def _is_too_deep(record: dict[str, Any]) -> bool:
    level: list[Any] = [record]
    for _ in range(MAX_DEPTH):
        values = (one.values() if isinstance(one, dict) else one for one in level)
        if not (level := [one for some in values for one in some if isinstance(one, dict | list)]):
            return False
    return True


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
        if has_header or has_numbers:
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
