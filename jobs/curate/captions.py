"""Normalise captions, and give a rejection reason for captions that are missing, too short or too long."""

from __future__ import annotations

from nextscale.infra.words import letters, normalise
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.ingest.sources.classes import describe_class, drop_automatic_folders

Verdict = tuple[str | None, str | None, str | None]
"""The result of validating a caption: (text, None, None) if it is usable, else (None, reason, detail)."""


def judge_caption(caption: str | None, problem: str | None, settings: Captions) -> Verdict:
    """Normalise a caption and check its length. Return the text, or the reason to reject the caption.

    The rejection reasons are `caption_*` and `no_caption`.

    Args:
        caption: the caption from the source.
        problem: the reason why the source could not read an existing caption, or None.
        settings: the length limits, which apply after normalising.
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


def fallback_caption(class_: str, settings: Captions) -> Verdict:
    """Build and validate the caption for a record that has none, from the setting `captions.fallback`.

    `{folder}` is replaced by the name of the record's class, as `find_classes` returns it. Folders such as
    `100APPLE` are skipped.
    """
    name = describe_class(drop_automatic_folders(class_))
    return judge_caption((settings.fallback or "").replace("{folder}", name), None, settings)


def apply_template(verdict: Verdict, settings: Captions) -> Verdict:
    """Apply `captions.template` to a validated caption, and validate the result.

    A template without `{caption}` is a fixed text, so it also replaces captions that were rejected.
    """
    template = settings.template
    if template is None or (verdict[0] is None and "{caption}" in template):
        return verdict
    return judge_caption(template.replace("{caption}", verdict[0] or ""), None, settings)
