"""Remove the markers that other tools leave in captions, such as Data-Juicer's `<__dj__image>`.

The markers are a fixed list, because a trigger word such as `<sks>` or `<cat-toy>` belongs to its caption.
"""

from __future__ import annotations

import re

_ANYWHERE = re.compile(
    r"<\|?__dj__\w+\|?>|<(?:end_of_utterance|end_of_turn|start_of_image|fake_token_around_image)>"
    r"|<\|(?:(?:start|end|begin)_?of_?(?:text|chunk)|(?:im|vision)_(?:start|end)|(?:image|video)(?:_pad|_\d+)?"
    r"|eot_id|end)\|>"
)
_AT_ENDS = re.compile(
    r"(</?(?:image|video|s|start|end|sos|bos|eos|pad)>|\[(?:CLS|SEP|PAD)\]|\b(?:start|end)seq\b)"
)
"""The pattern of the markers that could also be words of a sentence, as in "the <video> element"."""


def remove_marks(caption: str | None) -> str | None:
    """Return a caption without markers, or None if nothing else is left. Other captions are unchanged."""
    if not caption:
        return caption
    parts = _AT_ENDS.split(_ANYWHERE.sub(" ", caption))
    texts = [number for number in range(0, len(parts), 2) if parts[number].strip()]
    if parts == [caption]:
        return caption
    return "".join(parts[texts[0] : texts[-1] + 1]).strip() if texts else None
