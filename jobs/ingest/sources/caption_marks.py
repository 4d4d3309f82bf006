"""Remove the markers that other tools leave in captions, such as Data-Juicer's `<__dj__image>`.

The markers are a fixed list, because a trigger word such as `<sks>` or `<cat-toy>` belongs to its caption.
"""

from __future__ import annotations

import re

from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.mapped.cells import parse_nested

_ANYWHERE = re.compile(
    r"<\|?__dj__\w+\|?>|<(?:end_of_utterance|end_of_turn|start_of_image|fake_token_around_image)>"
    r"|<\|(?:(?:start|end|begin)_?of_?(?:text|chunk)|(?:im|vision)_(?:start|end)|(?:image|video)(?:_pad|_\d+)?"
    r"|eot_id|end)\|>|\A\s*\[trigger\]\s*,?|\[trigger\]"
)
_AT_ENDS = re.compile(
    r"(</?(?:image|video|s|start|end|sos|bos|eos|pad)>|\[(?:CLS|SEP|PAD)\]|\b(?:start|end)seq\b)"
)
"""The pattern of the markers that could also be words of a sentence, as in "the <video> element"."""
_FORMULA_ERROR = re.compile(r"\s*#(?:N/A|NAME\?|(?:REF|VALUE|DIV/0|NUM|NULL|SPILL|CALC)!)\s*")
_CAPTION_KEY = re.compile(
    r"(?i).*caption.*|<\w+>|text|prompt|description|short|medium|long|brief|detailed|dense"
)
"""The pattern of a key that holds a whole caption. Florence-2 uses the name of its task, such as `<OD>`."""
_NAME_KEY = re.compile(r"(?i)(?:\w+_)?(?:id|name|path|url)")


def remove_marks(caption: str | None) -> str | None:
    """Return a caption without markers, or None if nothing else is left. Other captions are unchanged."""
    if not caption:
        return caption
    if _FORMULA_ERROR.fullmatch(caption := _unwrap(caption)):
        return None
    parts = _AT_ENDS.split(_ANYWHERE.sub(" ", caption))
    texts = [number for number in range(0, len(parts), 2) if parts[number].strip()]
    if parts == [caption]:
        return caption
    return "".join(parts[texts[0] : texts[-1] + 1]).strip() if texts else None


def _unwrap(caption: str) -> str:
    """Return the first caption of an object that a tool has stored as JSON, or printed from Python.

    Any other object stays as it is, because some models are trained on structured prompts.
    """
    found = parse_nested(caption)
    if not isinstance(found, dict):
        return caption
    values = {str(key): one for key, one in found.items() if not _NAME_KEY.fullmatch(str(key))}
    if not all(_CAPTION_KEY.fullmatch(key) and is_text(one) for key, one in values.items()):
        return caption
    return next((str(one) for one in values.values() if one.strip()), caption)
