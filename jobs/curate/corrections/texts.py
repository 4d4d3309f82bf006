"""Give a corrected text the cleaning and the template that its family gives to the source's texts."""

from __future__ import annotations

import re
from dataclasses import replace

from nextscale.infra.families import BASE_FAMILY, SPECS
from nextscale.infra.words import normalise
from nextscale.jobs.curate.corrections.log import Correction

_CAPTION = "{caption}"


def clean_text(text: str, family: str, template: str | None) -> str:
    """Clean a corrected text, and remove `captions.template` from a caption that already has it."""
    cleaning = SPECS[family].texts.cleaning
    if cleaning == "none":
        return text
    if cleaning == "strip":
        return text.strip()
    text = normalise(text)
    if family != BASE_FAMILY or _CAPTION not in (template or ""):
        return text
    first, *middle, last = normalise(template or "").split(_CAPTION)
    inner = text.removeprefix(first)
    # Mere punctuation at the end may be the caption's own.
    if text.startswith(first) or any(map(str.isalnum, last)):
        inner = inner.removesuffix(last)
    repeated = re.fullmatch("(?P<own>.+)" + "".join(f"{re.escape(one)}(?P=own)" for one in middle), inner)
    return repeated["own"] if repeated else text


def finish_texts(correction: Correction, family: str, template: str | None) -> Correction:
    """Return a correction with its texts as the documents get them, before any redaction."""
    texts = {at: clean_text(text, family, template) or text for at, text in correction.texts.items()}
    if family == BASE_FAMILY and template:
        texts = {at: normalise(template.replace(_CAPTION, text)) for at, text in texts.items()}
    return replace(correction, texts=texts)
