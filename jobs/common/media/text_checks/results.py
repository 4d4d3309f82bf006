"""Define the result of checking a text, and the reasons that it can give."""

from __future__ import annotations

from typing import Literal, NamedTuple

Purpose = Literal["description", "instruction", "reply"]
"""What a text is for. An instruction may address its reader. A reply, such as an answer in a dialogue, may
also speak of its writer, translate, and contain code or tables.
"""

REASONS = {
    "markers": "placeholders or markup of another tool",
    "chatter": "words to a model's user",
    "refusal": "a refusal",
    "no_image": "a remark that no image arrived",
    "error_message": "a program's error message",
    "placeholder": "a placeholder or a file name in place of a text",
    "repetition": "the same words again and again",
    "script_change": "a change to another script",
    "garbled": "characters in a wrong encoding",
}
"""The reasons for changing, rejecting or doubting a text, with a description of each."""


class CheckedText(NamedTuple):
    """The result of checking a text. `reason` and `doubt` are keys of `REASONS`."""

    text: str | None
    """The text to train on, or None if it is rejected."""
    reason: str | None = None
    """Why the text was changed or rejected."""
    doubt: str | None = None
    """What may be wrong with a text that is kept."""


def is_verbatim(by_model: bool, purpose: Purpose) -> bool:
    """Return whether a text must be kept as it is or rejected: a user's instruction or reply."""
    return not by_model and purpose != "description"


def reject_or_doubt(text: str, reason: str, is_sure: bool) -> CheckedText:
    """Reject a text if the evidence is sure, and else keep it with a doubt."""
    return CheckedText(None, reason) if is_sure else CheckedText(text, None, reason)
