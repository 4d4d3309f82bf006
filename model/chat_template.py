"""Read from a tokenizer's chat template what it writes around the turns of a dialogue."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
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
    pieces = _around(tokenizer, _TURNS)
    return (pieces[0], pieces[3], pieces[2]) if pieces else None


def around_system(tokenizer: Any) -> tuple[str, str] | None:
    """The texts before a system prompt, and between it and the first question.

    None if the template refuses a system prompt, leaves it out, or writes it elsewhere.
    """
    pieces = _around(tokenizer, (("system", "prompt0"), *_TURNS))
    return (pieces[0], pieces[1]) if pieces else None


def _around(tokenizer: Any, turns: Sequence[tuple[str, str]]) -> list[str] | None:
    """What the template writes before, between and after these turns, if it writes each once, in order."""
    if not tokenizer.chat_template:
        return None
    texts = [text for _, text in turns]
    plain = [{"role": role, "content": text} for role, text in turns]
    # Templates of processors may want a list of parts.
    in_parts = [{"role": role, "content": [{"type": "text", "text": text}]} for role, text in turns]
    for messages in (plain, in_parts):
        try:
            template = _SAME_DAY + tokenizer.get_chat_template()
            written: str = tokenizer.apply_chat_template(messages, chat_template=template, tokenize=False)
        except Exception:  # a template is a program, and may want other messages than these
            continue
        pieces = re.split(f"({'|'.join(texts)})", written)
        if pieces[1::2] == texts and "'type': 'text'" not in written:
            return pieces[::2]
    return None
