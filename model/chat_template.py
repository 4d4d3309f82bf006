"""Extract the text that a tokenizer's chat template inserts around the turns of a dialogue."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

_FIXED_DATE_MACRO = "{% macro strftime_now(format) %}26 Jul 2024{% endmacro %}"
"""A Jinja macro that fixes the date in chat templates, so that a document always gives the same tokens."""

_TURNS = (("user", "question1"), ("assistant", "answer1"), ("user", "question2"), ("assistant", "answer2"))


def processor_template(folder: Path) -> str | None:
    """Read the chat template of a vision-language model's processor from its folder, or return None.

    Such a template is stored in files that transformers' tokenizers do not read.

    Raises:
        ValueError: one of the files is not valid JSON.
    """
    for path in (folder / "chat_template.json", folder / "processor_config.json"):
        values = json.loads(path.read_bytes()) if path.is_file() else None
        if isinstance(values, dict) and isinstance(template := values.get("chat_template"), str):
            return template
    return None


def extract_turn_separators(tokenizer: Any) -> tuple[str, str, str] | None:
    """Return the three strings with which a tokenizer's chat template separates the turns of a dialogue.

    They are the text before the first question, between a question and its answer, and between an answer and
    the next question. The second is taken from the last answer, which is the one that the model is to write.
    Only there does Qwen3's template close the thinking block.

    Returns None if there is no template, or if it cannot render such a dialogue.
    """
    pieces = _split_rendered_template(tokenizer, _TURNS)
    return (pieces[0], pieces[3], pieces[2]) if pieces else None


def extract_system_separators(tokenizer: Any) -> tuple[str, str] | None:
    """Return the chat template's text before a system prompt, and between that and the first question.

    Returns None if the template refuses a system prompt, omits it, or puts it elsewhere.
    """
    pieces = _split_rendered_template(tokenizer, (("system", "prompt0"), *_TURNS))
    return (pieces[0], pieces[1]) if pieces else None


def _split_rendered_template(tokenizer: Any, turns: Sequence[tuple[str, str]]) -> list[str] | None:
    """Render turns with the chat template, and return the text before, between and after them.

    Returns None unless the template writes each turn exactly once, in order.
    """
    if not tokenizer.chat_template:
        return None
    texts = [text for _, text in turns]
    plain = [{"role": role, "content": text} for role, text in turns]
    # The template of a processor may expect each message as a list of parts.
    in_parts = [{"role": role, "content": [{"type": "text", "text": text}]} for role, text in turns]
    for messages in (plain, in_parts):
        try:
            template = _FIXED_DATE_MACRO + tokenizer.get_chat_template()
            written: str = tokenizer.apply_chat_template(messages, chat_template=template, tokenize=False)
        except Exception:  # A template is a program, and may reject these messages in any way.
            continue
        pieces = re.split(f"({'|'.join(texts)})", written)
        if pieces[1::2] == texts and "'type': 'text'" not in written:
            return pieces[::2]
    return None
