"""Models that OpenAI has shut down or will, as the installed `openai` package lists them."""

from __future__ import annotations

import re
from datetime import date
from functools import cache
from importlib.util import find_spec
from pathlib import Path

_ENTRY = re.compile(r'((?:"[^"\s]+"[,:]\s*)+)Announced\s+shutdown\s+date:\s+(\d{4}-\d\d-\d\d)')


def shutdown_of(model: str) -> str | None:
    """A clause such as `OpenAI shut gpt-4 down on 2026-10-23`; None if no date is announced."""
    if (day := _dates().get(model.removeprefix("openai/"))) is None:
        return None
    return f"OpenAI {'shut' if day <= date.today().isoformat() else 'will shut'} {model} down on {day}"


@cache
def _dates() -> dict[str, str]:
    """The package has them only in a docstring, which importing it would drop."""
    spec = find_spec("openai")
    file = Path((spec and spec.origin) or "").parent / "types/shared/chat_model.py"
    entries = _ENTRY.findall(file.read_text(encoding="utf-8")) if file.is_file() else []
    return {model: day for models, day in entries for model in re.findall(r'"([^"]+)"', models)}
