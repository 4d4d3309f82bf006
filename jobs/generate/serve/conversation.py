"""Convert chat messages to the dialogue turns that a model takes as input. Does not import torch.

Most training documents have no system message and only one question, with the images before the question. A
model that was trained only on such documents answers with nonsense in any other format.
docs/reference/serving.md has the measurements.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import groupby, takewhile

from PIL import Image

from nextscale.jobs.generate.output_files import Written, _SystemPrompt, images, texts

_ATTACHMENTS = re.compile(r"\A<attached_files>.*?</attached_files>\s*", re.DOTALL)
"""A pattern for the list of uploads that Open WebUI puts at the start of a message for its tools."""

_PLAIN_DESCRIPTION = re.compile(
    r"(please,? |(can|could) you (please )?)?(tell me )?"
    r"((describe|caption)( what you see)?|(write|give me|provide) a (caption|description)"
    r"|what(['’]s| is)( shown)?|what (do |can )?you see|what does)"
    r"( (in|on|for|of))?( it| this| that| here| (the|this|that|my) (attached )?(image|picture|photo))?"
    r"( show)?(,? please)?[.?! ]*",
    re.IGNORECASE,
)
"""A pattern for questions that ask only for a description of the image."""


@dataclass(frozen=True)
class DecodedMessage:
    """A chat message whose images have been decoded."""

    role: str
    parts: Written


def verbatim(messages: Sequence[DecodedMessage]) -> list[Written]:
    """Merge the messages into alternating user and assistant turns, without changing their content.

    Every message that is not the assistant's, such as a system message, becomes part of a user turn.
    """
    sides = groupby(messages, key=lambda message: message.role == "assistant")
    turns = [_join_texts([part for message in same for part in message.parts]) for _, same in sides]
    return [[], *turns] if messages and messages[0].role == "assistant" else turns


def to_training_format(
    messages: Sequence[DecodedMessage], converses: bool, describes: bool, has_system_turn: bool = False
) -> tuple[list[Written], list[str]]:
    """Rearrange chat messages into the model's training format. Return the turns, and a note per change.

    Args:
        converses: whether the model was initialised from a chat model, and so can use system instructions and
            earlier turns.
        describes: whether the answer is to be text only.
        has_system_turn: whether the model's chat template can begin with a system turn.
    """
    notes: list[str] = []
    messages = [_without_attachments(message, notes) for message in messages]
    prompt, messages = _system_prompt(messages) if has_system_turn else ([], messages)
    turns = verbatim(messages) if converses else [_last_question(messages, notes)]
    turns[::2] = [_images_first(question, notes) for question in turns[::2]]
    turns[0] = [*prompt, *turns[0]]
    if describes and not converses and _asks_for_description(turns[-1]):
        notes.append("the model was shown the image alone, as in its captioning training")
        turns[-1] = images(turns[-1])
    return turns, [f"messages: {note}" for note in dict.fromkeys(notes)]


def _system_prompt(messages: list[DecodedMessage]) -> tuple[Written, list[DecodedMessage]]:
    """Split the leading system prompt from the messages, and return both.

    The returned prompt is empty unless there is system text that a user message follows.
    """
    first = list(
        takewhile(lambda one: one.role in ("system", "developer") and not images(one.parts), messages)
    )
    rest, prompt = messages[len(first) :], _join_texts([part for one in first for part in one.parts])
    if prompt and rest and rest[0].role == "user" and _join_texts(rest[0].parts):
        return [_SystemPrompt(prompt[0])], rest
    return [], messages


def _last_question(messages: Sequence[DecodedMessage], notes: list[str]) -> Written:
    """Reduce a chat to its last user turn, adding the most recent images if that turn has none."""
    dialogue = [message for message in messages if message.role in ("user", "assistant")]
    # In this case, the final system or tool message serves as the question.
    if not dialogue or dialogue[-1].role == "assistant":
        dialogue.append(messages[-1])
    if len(dialogue) < len(messages):
        notes.append("system and tool messages were left out: the model was trained without them")
    *earlier, question = verbatim(dialogue)
    if earlier:
        notes.append(
            "only the last question and the latest images were read: the model knows only single turns"
        )
    if images(question):
        return question
    return [*next(filter(None, map(images, reversed(earlier))), ()), *question]


def _without_attachments(message: DecodedMessage, notes: list[str]) -> DecodedMessage:
    parts = [_ATTACHMENTS.sub("", part) if isinstance(part, str) else part for part in message.parts]
    if texts(parts) != texts(message.parts):
        notes.append("the list <attached_files> was left out")
    return DecodedMessage(message.role, parts)


def _images_first(question: Written, notes: list[str]) -> Written:
    """Move the images of a user turn before its text, as in training.

    If there is text between the images, they stay in place, because that text may refer to them.
    """
    runs = [is_text for is_text, _ in groupby(question, lambda part: isinstance(part, str))]
    if runs.count(False) != 1 or not runs[0]:
        return question
    notes.append("images were moved before their question, as in training")
    return _join_texts([*images(question), *texts(question)])


def _asks_for_description(question: Written) -> bool:
    return len(images(question)) == 1 and bool(_PLAIN_DESCRIPTION.fullmatch(" ".join(texts(question))))


def _join_texts(parts: Written) -> Written:
    """Join adjacent strings with line breaks, and drop empty strings."""
    joined: list[str | Image.Image] = []
    for is_text, same in groupby((part for part in parts if part != ""), lambda part: isinstance(part, str)):
        neighbours = list(same)
        joined += ["\n".join(map(str, neighbours))] if is_text else neighbours
    return joined
