"""Normalise captions, or say why one cannot be used."""

from __future__ import annotations

import unicodedata
from pathlib import PurePosixPath

from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.media.words import letters

Verdict = tuple[str | None, str | None, str | None]
"""(text, reason, detail): either a text, or a reason with its detail."""


def judge_caption(caption: str | None, problem: str | None, settings: Captions) -> Verdict:
    """Return the normalised caption, or the reason for its rejection: `caption_*` or `no_caption`.

    Args:
        caption: the source's caption.
        problem: why the source could not deliver an existing caption, or None.
        settings: length limits, in characters after normalising.
    """
    if problem:
        return None, problem, None
    text = normalise(caption or "")
    if not text:
        return None, "no_caption", None
    if letters(text) < settings.min_characters:
        return None, "caption_short", f"{len(text)} characters, the limit is {settings.min_characters}"
    if len(text) > settings.max_characters:
        return None, "caption_long", f"{len(text)} characters, the limit is {settings.max_characters}"
    return text, None, None


def fallback_caption(source: str, settings: Captions) -> Verdict:
    """`judge_caption` of what a record with this name gets if it has no caption."""
    folder = PurePosixPath(source.partition("#")[0]).parent.name.replace("_", " ")
    return judge_caption((settings.fallback or "").replace("{folder}", folder), None, settings)


def templated(verdict: Verdict, settings: Captions) -> Verdict:
    """A verdict after `captions.template`. One without `{caption}` also replaces those that failed."""
    template = settings.template
    if template is None or (verdict[0] is None and "{caption}" in template):
        return verdict
    return judge_caption(template.replace("{caption}", verdict[0] or ""), None, settings)


def normalise(text: str) -> str:
    """Apply Unicode NFC, remove control characters, and collapse each run of whitespace to one space."""
    composed = unicodedata.normalize("NFC", text).replace("\ufeff", "")
    visible = "".join(c for c in composed if c.isspace() or unicodedata.category(c) != "Cc")
    return " ".join(visible.split())
