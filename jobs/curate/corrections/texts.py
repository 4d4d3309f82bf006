"""Give a corrected text the cleaning and the template that its family gives to the source's texts."""

from __future__ import annotations

import re
from dataclasses import replace

from nextscale.jobs.curate.captions import normalise
from nextscale.jobs.curate.corrections.log import Correction

_CAPTION = "{caption}"


def clean_text(text: str, family: str, template: str | None) -> str:
    """Clean a corrected text, and remove `captions.template` from a caption that already has it."""
    if family == "text":
        return text
    if family in ("understanding", "thinking"):  # Line breaks and indentation matter in these texts.
        return text.strip()
    text = normalise(text)
    if family != "t2i" or _CAPTION not in (template or ""):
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
    if family == "t2i" and template:
        texts = {at: normalise(template.replace(_CAPTION, text)) for at, text in texts.items()}
    return replace(correction, texts=texts)
