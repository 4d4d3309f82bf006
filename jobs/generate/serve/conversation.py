"""Convert chat messages to the dialogue turns that a model takes as input. Does not import torch.

Most training documents have no system message and only one question, with the images before the question. A
model that was trained only on such documents answers with nonsense in any other format.
Without that, `builtin` gave 9 right descriptions of 32 after an earlier answer, instead of 30.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby, takewhile

from PIL import Image

from nextscale.model.inference.outputs import SystemPrompt, Written, images, texts
from nextscale.model.prompts.placeholders import join_parts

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
    """Merge the messages into alternating user and assistant turns, as the readers of training data do.

    An opening system message becomes the system prompt. Any other message that is not the assistant's becomes
    part of a user turn.
    """
    prompt, messages = _split_system_prompt(messages)
    sides = groupby(messages, key=lambda message: message.role == "assistant")
    turns = [_join_answers(same) if is_answer else _join_messages(same) for is_answer, same in sides]
    if messages and messages[0].role == "assistant":
        return [[], *turns]
    return [[*prompt, *turn] for turn in turns[:1]] + turns[1:]


def to_training_format(
    messages: Sequence[DecodedMessage], converses: bool, describes: bool
) -> tuple[list[Written], list[str]]:
    """Rearrange chat messages into the model's training format. Return the turns, and a note per change.

    Args:
        converses: whether the model was initialised from a chat model, and so can use system instructions and
            earlier turns.
        describes: whether the answer is to be text only.
    """
    notes: list[str] = []
    messages = [_without_attachments(message, notes) for message in messages]
    turns = verbatim(messages) if converses else [_last_question(messages, notes)]
    turns[::2] = [_images_first(question, notes) for question in turns[::2]]
    if describes and not converses and _asks_for_description(turns[-1]):
        notes.append("the model was shown the image alone, as in its captioning training")
        turns[-1] = images(turns[-1])
    return turns, [f"messages: {note}" for note in dict.fromkeys(notes)]


def _split_system_prompt(messages: Sequence[DecodedMessage]) -> tuple[Written, Sequence[DecodedMessage]]:
    """Split the leading system prompt from the messages, and return both.

    The returned prompt is empty unless there is system text that a user message follows.
    """
    first = list(
        takewhile(lambda one: one.role in ("system", "developer") and not images(one.parts), messages)
    )
    rest, prompt = messages[len(first) :], _join_messages(first)
    if prompt and rest and rest[0].role == "user" and join_parts(rest[0].parts):
        return [SystemPrompt(prompt[0])], rest
    return [], messages


def _join_messages(messages: Iterable[DecodedMessage]) -> Written:
    """Join consecutive messages into one turn, in which each message is a paragraph."""
    said = (parts for message in messages if (parts := join_parts(message.parts)))
    return join_parts([part for parts in said for part in ("\n\n", *parts)][1:])


def _join_answers(messages: Iterable[DecodedMessage]) -> Written:
    """Join consecutive messages of the assistant into one turn, and keep all their whitespace."""
    turn: list[str | Image.Image] = []
    for message in messages:
        for number, part in enumerate(one for one in message.parts if one != ""):
            if isinstance(part, str) and turn and isinstance(last := turn[-1], str):
                turn[-1] = last + ("" if number else "\n\n") + part
            else:
                turn.append(part)
    return turn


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
    if question != (trimmed := [one.strip() if isinstance(one, str) else one for one in question]):
        notes.append("whitespace around the question was removed")
        question = trimmed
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
    if question and isinstance(question[0], SystemPrompt):
        return [question[0], *_images_first(question[1:], notes)]
    runs = [is_text for is_text, _ in groupby(question, lambda part: isinstance(part, str))]
    if runs.count(False) != 1 or not runs[0]:
        return question
    notes.append("images were moved before their question, as in training")
    return [*images(question), "\n".join(texts(question))]


def _asks_for_description(question: Written) -> bool:
    return len(images(question)) == 1 and bool(_PLAIN_DESCRIPTION.fullmatch(" ".join(texts(question))))
