"""Parse the turns of a dialogue, in any of the formats that datasets use.

    [{"from": "human", "value": "<image>\\nWhat is it?"}, {"from": "gpt", "value": "A kite."}]
    [{"role": "user", "content": [{"type": "image"}, {"type": "text", "text": "What is it?"}]}, ...]
    [{"user": "What is it?", "assistant": "A kite."}]
    ["What is it?", "A kite."]

The first format is that of LLaVA and ShareGPT, the second that of OpenAI and TRL, and the third that of The
Cauldron. All four give the same turns, in which `<image>` marks the position of each image.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any

from nextscale.jobs.ingest.sources import IMAGE_MARK, Role, Turn, is_text
from nextscale.jobs.ingest.sources.mapped.cells import (
    Media,
    as_label,
    as_media,
    holds_image,
    is_url,
    parse_nested,
)

_IMAGE_TAG = re.compile(r"<img>([^<>]+)</img>")
"""The pattern with which Qwen-VL's datasets name an image inside a question."""
_ROLES: dict[str, Role] = {
    "system": "system",
    "developer": "system",
    "user": "user",
    "human": "user",
    "assistant": "assistant",
    "gpt": "assistant",
    "model": "assistant",
}
_IMAGE_TYPES = ("image", "image_url", "input_image")
_IMAGE_KEYS = ("image", "image_url", "url", "path", "value")
_OTHER_MEDIA = {"video": "video", "videos": "video", "audio": "sound", "audios": "sound"}
_VERDICTS = ("label", "kto_tag")
_TOOL_KEYS = ("tools", "functions")
_CALL_KEYS = ("tool_calls", "function_call", "function_calls")
_LOSS_KEYS = (
    *("loss", "weight", "loss_weight", "loss_scale", "loss_mask", "step_loss_mask"),
    *("train", "training", "trainable"),
)
"""The keys with which training tools weight an answer. An ordinary answer has 1 or true, or no value."""
_ON, _OFF = (1, "1", "true", "True"), (0, "0", "false", "False")
_PARTIAL_MASK_KEYS = ("train_detail", "training_detail")
"""The keys that exclude parts of an answer from the loss if they are set."""
_ROW_MASK_KEYS = ("loss_mask", "step_loss_mask")
"""The columns that have a 0 or a 1 for each message of their row, or for each answer."""
_CLOSED_THOUGHTS = re.compile(r"(?<![`'\"])</think>")
_THOUGHT_KEYS = ("reasoning_content", "reasoning", "thinking")
_OBJECT_MARK = re.compile("<bbox>|<ref-object>")
"""The pattern of the placeholders that ms-swift fills from a row's `objects`, differently for each model."""
_LETTER = re.compile(r"\(?([A-Za-z])[).]?")
_OTHER_MARK = re.compile(r"^<(?:video|audio)>|<(?:video|audio)>\Z")
"""The pattern for the mark of a video or a sound. Within a text, the same characters are an HTML tag."""


def parse_dialogue(
    value: Any, images: int, system: str | None = None, cells: Mapping[str, Any] = {}
) -> tuple[tuple[Turn, ...], list[Media]]:
    """Parse a visual dialogue, and return its turns and the images that its messages contain or name.

    A system prompt is the first turn. If it has an image, it becomes part of the first question instead.

    Args:
        value: the dialogue, as a list or as JSON text.
        images: the number of images that the row has in other columns. A format without image marks gets this
            many marks before its first question.
        system: a system prompt from another column.
        cells: the row's columns, which may mask answers.

    Raises:
        ValueError: the value is not a dialogue of text and images. The error says why.
    """
    entries = _as_list(parse_nested(value))
    turns: list[Turn] = []
    inline: list[Media] = []
    for message in apply_row_mask(list(_as_messages(entries)), cells):
        turn, own = parse_message(message)
        if (message.get("content"), message.get("value")) == (None, None) or not is_text(turn.text):
            raise ValueError("a turn without text")
        if not images and not own and turn.role == "user":
            turn, own = _extract_image_tags(turn)
        turns.append(turn)
        inline += (one for one in own if one is not None)
    questions = (turn.text.strip() for turn in turns if turn.role == "user")
    if mark := next(filter(None, map(_OTHER_MARK.search, questions)), None):
        raise ValueError(f"the dialogue has a {mark[0]}")
    if turns and turns[0].role == "system":
        system = turns.pop(0).text
    if not turns:
        raise ValueError("no turns")
    if any(turn.role == "system" for turn in turns):
        raise ValueError("a system message after the first turn")
    turns = drop_masked_end(turns)
    first = turns[0].text
    if not is_message(entries[0]) and not any(IMAGE_MARK in turn.text for turn in turns):
        first = f"{IMAGE_MARK}\n" * images + first
    turns[0] = replace(turns[0], text=first)
    if not (system and system.strip()):
        return tuple(turns), inline
    found = (Turn("system", system), *turns)
    return merge_system_prompt(found) if IMAGE_MARK in system else found, inline


def apply_row_mask(messages: list[Any], cells: Mapping[str, Any]) -> list[Any]:
    """Return a row's messages, with each answer marked that a column such as `loss_mask` excludes.

    Raises:
        ValueError: the mask has a value neither for each message nor for each answer.
    """
    for key in _ROW_MASK_KEYS:
        mask = parse_nested(cells.get(key))
        if not isinstance(mask, list) or all(one in _ON for one in mask):
            continue
        answers = [n for n, one in enumerate(messages) if is_message(one) and _find_role(one) == "assistant"]
        if len(mask) == len(messages):
            mask = [mask[n] for n in answers]
        if len(mask) != len(answers) or not all(one in _ON + _OFF for one in mask):
            raise ValueError(f"{key} has no 0 or 1 for each message or for each answer")
        masked = {n for n, value in zip(answers, mask, strict=True) if value in _OFF}
        messages = [one | {"masked": True} if n in masked else one for n, one in enumerate(messages)]
    return messages


def drop_masked_end(turns: Sequence[Turn]) -> list[Turn]:
    """Return a dialogue without its last exchanges if their answers are masked, as nothing learns from them.

    Raises:
        ValueError: every answer is masked.
    """
    if not turns[-1].is_masked:
        return list(turns)
    learnt = [n for n, turn in enumerate(turns) if turn.role == "assistant" and not turn.is_masked]
    if not learnt:
        raise ValueError("every answer is masked")
    # An image stays with its question, because the row's images are matched with the marks by their number.
    end = learnt[-1] + 1
    return list(turns if any(IMAGE_MARK in turn.text for turn in turns[end:]) else turns[:end])


def merge_system_prompt(turns: Sequence[Turn]) -> tuple[Turn, ...]:
    """Return a dialogue's turns with any system prompt as the first paragraph of the turn after it."""
    if turns[0].role != "system":
        return tuple(turns)
    system, first, *others = turns
    return (replace(first, text=f"{system.text}\n\n{first.text}"), *others)


def join_columns(values: Sequence[Any]) -> list[Any]:
    """Join the cells of several columns into one dialogue, for `parse_dialogue`.

    The last cell is the answer. The texts in the other cells together are the question, like Alpaca's
    `instruction` and `input`. Any cell may instead hold turns, like a `history` or TRL's `completion`.
    """
    entries = [entry for value in values if holds_turns(value) for entry in _as_list(parse_nested(value))]
    texts = [as_label(value) for value in values[:-1] if not holds_turns(value) and parse_nested(value) != []]
    question = "\n".join(filter(None, texts)) or None
    if holds_turns(values[-1]):
        return entries if question is None else [{"role": "user", "content": question}, *entries]
    if question is None and entries:
        return [*entries, {"role": "assistant", "content": as_label(values[-1])}]
    return [*entries, {"user": question, "assistant": as_label(values[-1])}]


def holds_turns(value: Any) -> bool:
    """Return whether a cell holds a list of messages, or of questions with their answers."""
    entries = parse_nested(value)
    if isinstance(entries, dict) and all(isinstance(one, list) for one in entries.values()):
        entries = [entries]
    return isinstance(entries, list) and any(
        is_message(one) or is_exchange(one) or _is_pair(one) for one in entries[:1]
    )


def validate_turns(turns: Sequence[Turn], pictures: int) -> tuple[str | None, str | None]:
    """Validate a dialogue's turns and image placeholders. Return (reason, detail), or (None, None)."""
    roles = [turn.role for turn in turns if turn.role != "system"]
    marks = sum(turn.text.count(IMAGE_MARK) for turn in turns)
    if roles[0] != "user" or roles[-1] != "assistant" or any(a == b for a, b in pairwise(roles)):
        return "no_dialogue", "the turns do not alternate between user and assistant"
    if any(IMAGE_MARK in turn.text for turn in turns if turn.role == "assistant"):
        return "no_dialogue", "an assistant turn contains an image"
    if marks not in (0, pictures):
        return "image_marks", f"{marks} image placeholders for {pictures} images"
    if any(not turn.text.replace(IMAGE_MARK, "").strip() for turn in turns if turn.role == "assistant"):
        return "no_dialogue", "an empty answer"
    # Two answers would run together. Images without placeholders go into the first question, and so fill it.
    questions = [turn.text for turn in turns if turn.role == "user"]
    if not all(map(str.strip, questions[1:] if pictures and not marks else questions)):
        return "no_dialogue", "an empty question"
    return None, None


def parse_message(message: Any) -> tuple[Turn, list[Media | None]]:
    """Convert one chat message to a turn, and return the turn with an entry for each image part.

    The entry is None if the part only marks the position of an image. Reasoning that has a key of its own
    is put before the answer, in a `<think>` block.

    Raises:
        ValueError: the message is not text and images from the system, the user or the assistant, or it
            is an answer with a weight other than 0 or 1.
    """
    if not isinstance(message, dict):
        raise ValueError("a message that is not an object")
    if (role := _find_role(message)) is None:
        name = str(message.get("role") or message.get("from"))
        raise ValueError(f"a message with the role {name[:40]!r}")
    if any(parse_nested(message.get(key)) for key in _CALL_KEYS):
        raise ValueError("a message calls a tool")
    if any(parse_nested(message.get(key)) for key in _TOOL_KEYS):
        raise ValueError("a message offers tools")
    content = message.get("content") or message.get("value") or ""
    text, images = "", list[Media | None]()
    for part in content if isinstance(content, list) else [content]:
        if role == "assistant" and not text and (thoughts := _find_thoughts(part)) is not None:
            message = message | {"reasoning_content": f"{message.get('reasoning_content') or ''}{thoughts}"}
        elif isinstance(part, dict) and (part.get("type") in _IMAGE_TYPES or part.get("image")):
            images += as_media(next(filter(None, map(part.get, _IMAGE_KEYS)), None))
            text += f"{IMAGE_MARK}\n"
        elif isinstance(piece := _text_of(part), str):
            text += piece
        else:
            raise ValueError("a message with content other than text")
    if role != "assistant":
        return Turn(role, text), images
    return Turn(role, _prepend_thoughts(message, _open_thoughts(text)), _is_masked(message)), images


def _find_role(message: Mapping[str, Any]) -> Role | None:
    return _ROLES.get(str(message.get("role") or message.get("from")).lower())


def _find_thoughts(part: Any) -> str | None:
    """Return the text of a part of a message that holds reasoning, or None for any other part."""
    if not (isinstance(part, dict) and part.get("type") in _THOUGHT_KEYS):
        return None
    return next(
        (part[key] for key in ("value", "text", *_THOUGHT_KEYS) if isinstance(part.get(key), str)), None
    )


def _is_masked(answer: Mapping[str, Any]) -> bool:
    """Return whether an answer is excluded from the loss.

    Raises:
        ValueError: the answer is weighted or partly masked, which a document cannot express.
    """
    weighted = [key for key in _LOSS_KEYS if answer.get(key) not in (None, "", *_ON, *_OFF)]
    if key := next(iter(weighted or filter(answer.get, _PARTIAL_MASK_KEYS)), None):
        raise ValueError(f"an answer has {key} {answer[key]!a:.40}, but is either learnt whole or masked")
    return answer.get("masked") in _ON or any(answer.get(key) in _OFF for key in _LOSS_KEYS)


def _open_thoughts(text: str) -> str:
    """Add the opening tag to reasoning that lacks it, because the chat template had put it in the prompt.

    A closing tag in quotes or in code is only mentioned.
    """
    end = _CLOSED_THOUGHTS.search(text) if "</think>" in text else None
    if end is None or "<think>" in (thoughts := text[: end.start()]) or thoughts.count("`") % 2:
        return text
    return f"<think>\n{text.lstrip()}"


def _prepend_thoughts(answer: Mapping[str, Any], text: str) -> str:
    """Return an answer's text after its reasoning, if the message has that in a separate key."""
    key = next(filter(answer.get, _THOUGHT_KEYS), None)
    if key is None or not text.strip():
        return text
    if not isinstance(thoughts := answer[key], str):
        raise ValueError(f"an answer's {key} is not a text")
    if not text.lstrip().startswith("<think>"):
        return f"<think>\n{thoughts}\n</think>\n\n{text}" if thoughts.strip() else text
    if thoughts.strip() not in text:
        raise ValueError(f"an answer has both a <think> block and other reasoning in {key}")
    return text


def find_objection(cells: Mapping[str, Any], turns: Sequence[Turn]) -> str | None:
    """Return why a dialogue must not be trained on, judging by the other columns of its row, or None."""
    for name, noun in _OTHER_MEDIA.items():
        if parse_nested(cells.get(name)):
            return f"the dialogue is about a {noun}"
    if tools := next((name for name in _TOOL_KEYS if parse_nested(cells.get(name))), None):
        return f"it offers tools in {tools!r}"
    if cells.get("objects") and any(_OBJECT_MARK.search(turn.text) for turn in turns):
        return "its placeholders stand for the values in 'objects', which are not filled in"
    # Preference data marks a bad answer in this way, whereas a label of 0 may be a class.
    if bad := next((name for name in _VERDICTS if str(cells.get(name)).lower() == "false"), None):
        return f"its answer is marked as bad in {bad!r}"
    return None


def resolve_choice(answer: Any, choices: Sequence[str]) -> str:
    """Return the text of a multiple-choice answer, which is a number from 0, a letter, or the text itself.

    Raises:
        ValueError: the answer is none of the choices.
    """
    said = (as_label(answer) or "").strip()
    if said in choices and type(answer) is not int:
        return said
    letter = _LETTER.fullmatch(said)
    number = int(said) if said.isdecimal() else ord(letter[1].upper()) - ord("A") if letter else len(choices)
    if number >= len(choices):
        raise ValueError(f"the answer {said!a:.40} is none of the {len(choices)} choices")
    return choices[number]


def is_message(entry: Any) -> bool:
    """Return whether an entry of a dialogue is a chat message, which names its speaker."""
    return isinstance(entry, dict) and ("role" in entry or "from" in entry)


def is_exchange(entry: Any) -> bool:
    """Return whether an entry of a dialogue holds both a question and its answer, as in The Cauldron."""
    return isinstance(entry, dict) and {"user", "assistant"} <= entry.keys()


def _text_of(part: Any) -> Any:
    """Return the text in a part of a message. LLaMA-Factory keeps it under `value`."""
    if not isinstance(part, dict):
        return part
    return part.get("value") if part.get("type") == "text" and part.get("text") is None else part.get("text")


def _is_pair(entry: Any) -> bool:
    return isinstance(entry, list) and len(entry) == 2 and all(isinstance(one, str) for one in entry)


def _extract_image_tags(turn: Turn) -> tuple[Turn, list[Media | None]]:
    """Replace each `<img>PATH</img>` in a turn with an image mark, and return the turn and the paths."""
    text, images = turn.text, list[Media | None]()
    for tag in _IMAGE_TAG.finditer(turn.text):
        if holds_image(tag[1]) or is_url(tag[1]):
            text = text.replace(tag[0], IMAGE_MARK, 1)
            images += as_media(tag[1])
    return replace(turn, text=text), images


def _as_list(value: Any) -> Sequence[Any]:
    # `datasets` before version 4 stores a sequence of objects as an object of lists.
    if isinstance(value, dict) and all(isinstance(one, list) for one in value.values()):
        return [dict(zip(value, fields, strict=True)) for fields in zip(*value.values(), strict=True)]
    return value if isinstance(value, list) else []


def _as_messages(entries: Sequence[Any]) -> Iterator[Any]:
    for number, entry in enumerate(entries):
        if is_exchange(entry):
            yield from ({"role": role, "content": entry[role]} for role in ("user", "assistant"))
        elif _is_pair(entry):
            yield from ({"role": "user", "content": entry[0]}, {"role": "assistant", "content": entry[1]})
        elif isinstance(entry, dict):
            yield entry
        else:
            yield {"role": "assistant" if number % 2 else "user", "content": entry}
