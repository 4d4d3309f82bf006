"""Split a text to which a chat template was already applied into its messages.

The templates are those of ChatML (Qwen), Llama 2 and Mistral, Llama 3, Gemma, and Phi and Zephyr. A text
counts as a chat only if it starts with the header of a turn, so prose may quote the markers.
"""

from __future__ import annotations

import re

_BEGIN = re.compile(r"\s*(?:(?:<s>|<bos>|<\|begin_of_text\|>|<\|endoftext\|>)\s*)?")
_HEADERS = (
    re.compile(r"<\|im_start\|> ?(\w+)(?:\r?\n|<\|im_sep\|>| )?"),
    re.compile(r"<\|start_header_id\|>(\w+)<\|end_header_id\|>\n{0,2}"),
    re.compile(r"<start_of_turn>(\w+)\n?"),
    re.compile(r"<\|(system|user|assistant|tool)\|>\n?"),
    re.compile(r"\[(/?INST)\] ?"),
)
_END = re.compile(r"<\|(?:im_end|eot_id|end|endoftext|end_of_text)\|>|<end_of_turn>|<eos>|</s>")
_SYSTEM = re.compile(r"<<SYS>>\n?(.*?)\n?<</SYS>>\n*", re.DOTALL)
_ROLES = {"INST": "user", "/INST": "assistant"}


def split_rendered_chat(text: str) -> list[dict[str, str]] | None:
    """Return the messages of a rendered chat, each with a `role` and a `content`, or None for other texts.

    Raises:
        ValueError: some text belongs to no turn.
    """
    begin = _BEGIN.match(text)
    assert begin
    if not text.startswith(("<", "["), begin.end()):  # This spares most texts five more patterns.
        return None
    header = next((one for one in _HEADERS if one.match(text, begin.end())), None)
    if header is None:
        return None
    pieces = header.split(text)
    messages = []
    for role, turn in zip(pieces[1::2], pieces[2::2], strict=True):
        content, *rest = _END.split(turn)
        if not all(_BEGIN.fullmatch(one) for one in rest):
            raise ValueError("a rendered chat has text after the end of a turn")
        if role in _ROLES:
            content = content.removesuffix(" ")
            if system := _SYSTEM.match(content):
                messages.append({"role": "system", "content": system[1]})
                content = content[system.end() :]
        messages.append({"role": _ROLES.get(role, role), "content": content})
    return messages
