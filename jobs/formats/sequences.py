"""Tokenized documents as the transformer reads them: plain, or as dialogues.

    <user> What is this? <assistant> A red circle. <end> <user> And how many? <assistant> One. <end>

Of a dialogue, only answers are learnt, each with its end. Whatever a document only shows is a question. If it
learns everything, its first text asks for the rest: a picture, or a whole story. Texts alone are no dialogue.
In plain documents, questions and answers are on lines of their own.

The turns of a text dialogue alternate. So if it starts with two that are not learnt, the first is its system
prompt. Without markers for that, it is the first line of the first question.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise
from operator import or_

import numpy as np

from nextscale.jobs.formats.schemas import DocumentTokens, SegmentTokens
from nextscale.model.scales import ScaleSchedule
from nextscale.model.text import Markers, TextTokenizer
from nextscale.model.transformer.layout import ImagePart, Part, TextPart

LINE_BREAK = "\n"

Segments = Sequence[SegmentTokens]


def to_parts(
    document: DocumentTokens, schedules: Mapping[str, ScaleSchedule], drop: bool = False
) -> list[Part]:
    """A tokenized document as parts of a packed sequence. `drop` leaves its text out.

    Only documents with an image to predict have a caption to leave out: an answer about a picture stays.
    """
    draws = any(segment.kind == "image" and segment.loss for segment in document.segments)
    parts: list[Part] = []
    for segment in document.segments:
        if segment.kind == "image":
            schedule = schedules[segment.schedule]
            parts.append(ImagePart(schedule, segment.inputs, segment.targets, segment.loss))
        elif not (drop and draws):
            parts.append(TextPart(segment.ids, segment.loss))
    return parts


def as_dialogue(document: DocumentTokens, text: TextTokenizer) -> DocumentTokens:
    """A document with the text tokenizer's markers between its turns.

    Raises:
        ValueError: the tokenizer has none.
    """
    if text.markers is None:
        raise ValueError("the text tokenizer has no chat markers for dialogues")
    if all(segment.kind == "text" and segment.loss for segment in document.segments):
        return document
    line_break = text.encode(LINE_BREAK)  # no ids at all for some tokenizers, as for an image
    turns = [one for one in document.segments if one.kind == "image" or one.ids.tolist() != line_break]
    has_prompt = document.family == "text" and [one.loss for one in turns[:2]] == [False, False]
    prompt = turns.pop(0) if has_prompt else None
    opening, space = _opening(prompt, text.markers, text)
    return replace(document, segments=(*opening, *_marked(turns, text.markers, text, space)))


def _opening(prompt: SegmentTokens | None, markers: Markers, text: TextTokenizer) -> tuple[Segments, str]:
    """What comes before the first question, with a system prompt if there is one; and the space after it."""
    if prompt is None:
        return [_text(markers.begin)], markers.question_space
    if (system := markers.system) is None:
        line = _after(markers.question_space, prompt, text), _text(text.encode(LINE_BREAK))
        return [_text(markers.begin), *line], ""
    turn = [_text(system.begin), _after(system.space, prompt, text), _text(system.question)]
    return turn, system.question_space


def _marked(segments: Segments, markers: Markers, text: TextTokenizer, space: str) -> Iterator[SegmentTokens]:
    was_answer = False
    for segment, is_answer in zip(segments, _answers(segments), strict=True):
        if is_answer and not was_answer:
            yield _text(markers.answer)
            space = markers.answer_space
        elif was_answer and not is_answer:
            yield _text(markers.end, loss=True)
            yield _text(markers.go_on)
            space = markers.question_space
        yield replace(_after(space, segment, text), loss=segment.loss and is_answer)
        was_answer, space = is_answer, ""
    if was_answer and markers.end != (text.end_id,):  # which ends the document anyway
        yield _text(markers.end, loss=True)


def _after(space: str, segment: SegmentTokens, text: TextTokenizer) -> SegmentTokens:
    """The first segment of a turn; a text is encoded again, together with the space that ends its marker."""
    if not space or segment.kind != "text":
        return segment
    return _text(text.encode(space + text.decode(segment.ids.tolist())), segment.loss)


def _answers(segments: Segments) -> list[bool]:
    """Whether each segment belongs to an answer."""
    learnt = [segment.loss for segment in segments]
    for number, (drawn, read) in enumerate(pairwise(segments), 1):
        is_same = drawn.kind == read.kind == "image" and np.array_equal(drawn.targets, read.targets)
        if drawn.loss and is_same:  # a picture that is read again belongs to the answer that drew it
            learnt[number] = True
    return list(accumulate((segment.kind == "image" for segment in segments), or_)) if all(learnt) else learnt


def _text(ids: Sequence[int], loss: bool = False) -> SegmentTokens:
    return SegmentTokens("text", loss, np.array(ids, np.uint32))
