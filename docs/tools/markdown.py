"""Helpers that build Markdown which GitHub and the documentation site render alike."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

GENERATED = "<!-- Generated from the source by `make reference`. Do not edit. -->"


def anchor(heading: str) -> str:
    """Return the URL fragment that links to a Markdown heading, without the leading `#`."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def prose(text: str) -> str:
    """Convert a docstring to Markdown for a page in `docs/reference/`.

    Outside code spans, paths of documentation pages become links, and `<` is escaped.
    """
    parts = re.split(r"(`[^`]*`)", text)
    for index in range(0, len(parts), 2):
        plain = parts[index].replace("<", "&lt;")
        parts[index] = re.sub(r"\bdocs/([\w/-]+\.md)(#[\w-]+)?", r"[\1](../\1\2)", plain)
    return "".join(parts)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a Markdown table with each cell on one line, or return an empty string if there are no rows."""
    lines = [
        "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in row) + " |" for row in rows
    ]
    return "\n".join([f"| {' | '.join(header)} |", "|---" * len(header) + "|", *lines]) if lines else ""


def page(blocks: Iterable[str]) -> str:
    """Join the non-empty Markdown blocks into a page, with a "do not edit" note after the title."""
    title, *rest = filter(None, blocks)
    return "\n\n".join([title, GENERATED, *rest]) + "\n"
