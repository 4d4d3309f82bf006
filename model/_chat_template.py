"""Read from a tokenizer's chat template what it writes around the turns of a dialogue."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

_SAME_DAY = "{% macro strftime_now(format) %}26 Jul 2024{% endmacro %}"
"""The date that chat templates write, if any: the same documents always give the same tokens."""

_TURNS = (("user", "question1"), ("assistant", "answer1"), ("user", "question2"), ("assistant", "answer2"))


def processor_template(folder: Path) -> str | None:
    """The chat template of a vision-language model's processor, from the files that tokenizers do not read.

    Raises:
        ValueError: one of them is no JSON.
    """
    for path in (folder / "chat_template.json", folder / "processor_config.json"):
        values = json.loads(path.read_bytes()) if path.is_file() else None
        if isinstance(values, dict) and isinstance(template := values.get("chat_template"), str):
            return template
    return None


def around_turns(tokenizer: Any) -> tuple[str, str, str] | None:
    """The texts before the first question, before an answer, and between an answer and the next question.

    The second is that of the last answer, the one that the model is to write: only there does Qwen3's
    template close the thinking. None if there is no template, or it cannot write such a dialogue.
    """
    if not tokenizer.chat_template:
        return None
    plain = [{"role": role, "content": text} for role, text in _TURNS]
    # Templates of processors may want a list of parts.
    in_parts = [{"role": role, "content": [{"type": "text", "text": text}]} for role, text in _TURNS]
    for messages in (plain, in_parts):
        try:
            template = _SAME_DAY + tokenizer.get_chat_template()
            written: str = tokenizer.apply_chat_template(messages, chat_template=template, tokenize=False)
        except Exception:  # a template is a program, and may want other messages than these
            continue
        pieces = re.split("|".join(text for _, text in _TURNS), written)
        if len(pieces) == len(_TURNS) + 1 and "'type': 'text'" not in written:
            return pieces[0], pieces[3], pieces[2]
    return None
