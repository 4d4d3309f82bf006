"""Look up the shutdown dates of OpenAI's models in the installed `openai` package."""

from __future__ import annotations

import re
from datetime import date
from functools import cache
from importlib.util import find_spec
from pathlib import Path

_ENTRY = re.compile(r'((?:"[^"\s]+"[,:]\s*)+)Announced\s+shutdown\s+date:\s+(\d{4}-\d\d-\d\d)')


def describe_shutdown(model: str) -> str | None:
    """Return a clause such as `OpenAI shut gpt-4 down on 2026-10-23`, or None if no shutdown is announced."""
    if (day := _dates().get(model.removeprefix("openai/"))) is None:
        return None
    return f"OpenAI {'shut' if day <= date.today().isoformat() else 'will shut'} {model} down on {day}"


@cache
def _dates() -> dict[str, str]:
    """Return the announced shutdown date of each OpenAI model, by name.

    The dates are parsed from the `openai` package's source, because they are only in a docstring that
    importing it would discard.
    """
    spec = find_spec("openai")
    file = Path((spec and spec.origin) or "").parent / "types/shared/chat_model.py"
    entries = _ENTRY.findall(file.read_text(encoding="utf-8")) if file.is_file() else []
    return {model: day for models, day in entries for model in re.findall(r'"([^"]+)"', models)}
