"""Pieces of Markdown that GitHub and the site render alike."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

GENERATED = "<!-- Generated from the source by `make reference`. Do not edit. -->"


def anchor(heading: str) -> str:
    """The fragment of a link to a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def prose(text: str) -> str:
    """A docstring as Markdown for `docs/reference/`: the pages that it names become links."""
    parts = re.split(r"(`[^`]*`)", text)
    for index in range(0, len(parts), 2):
        plain = parts[index].replace("<", "&lt;")
        parts[index] = re.sub(r"\bdocs/([\w/-]+\.md)(#[\w-]+)?", r"[\1](../\1\2)", plain)
    return "".join(parts)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table with each cell on one line; empty if it has no rows."""
    lines = [
        "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in row) + " |" for row in rows
    ]
    return "\n".join([f"| {' | '.join(header)} |", "|---" * len(header) + "|", *lines]) if lines else ""


def page(blocks: Iterable[str]) -> str:
    """A generated page of paragraphs, headings and tables."""
    title, *rest = filter(None, blocks)
    return "\n\n".join([title, GENERATED, *rest]) + "\n"
