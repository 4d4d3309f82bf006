"""Lay out documents and prompts as the sequences that the transformer reads, in plain or dialogue form.

    <user> What is this? <assistant> A red circle. <end> <user> And how many? <assistant> One. <end>

In a dialogue, the loss covers only the answers and their end markers. Segments without a loss become
questions, except masked answers. If every segment of a document has a loss, its leading text becomes the
question, and the rest (an image, or a whole story) becomes the answer. A text-only document with a loss on
every segment stays plain. In plain documents, questions and answers are on separate lines.

A system prompt is the first line of a plain document. So if a document starts with a text, a line break and a
further segment, all without a loss, that text is its system prompt. If the tokenizer has no system markers,
the system prompt stays the first line of the first question.

Extraction calls `tokenize_segments`, and packing calls `as_dialogue`. A prompt has no layout of its own:
`lay_out_prompt` passes it through the same two steps, as a document that is cut off before its last answer.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise, takewhile
from operator import or_

import numpy as np

from nextscale.infra.outputs.text_segment import TextSegment
from nextscale.model.prompts.documents import DocumentTokens, SegmentTokens
from nextscale.model.prompts.thoughts import encode_answer
from nextscale.model.scales import ScaleSchedule
from nextscale.model.text import Markers, TextTokenizer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart

LINE_BREAK = "\n"

Segments = Sequence[SegmentTokens]


def tokenize_segments(
    segments: Sequence[TextSegment | SegmentTokens],
    text: TextTokenizer,
    has_system_prompt: bool,
    read_again: bool,
) -> tuple[SegmentTokens, ...]:
    """Return the tokens of a document in plain form, given its texts and its encoded images.

    Args:
        has_system_prompt: whether the first segment is a system prompt.
        read_again: whether a predicted image is repeated as an input if the document continues after it.
    """
    found: list[SegmentTokens] = []
    for number, (segment, after) in enumerate(pairwise([*segments, None])):
        if isinstance(segment, TextSegment):
            ids = encode_answer(segment.text, text) if segment.is_answer else text.encode(segment.text)
            found.append(replace(_text(ids, segment.loss), is_masked_answer=segment.is_masked_answer))
            ends_turn = isinstance(after, TextSegment) and after.is_answer != segment.is_answer
            if ends_turn or (has_system_prompt and not number):
                found.append(_text(text.encode(LINE_BREAK)))
        elif segment:
            found.append(segment)
            if read_again and segment.loss and after is not None:
                found.append(replace(segment, loss=False))
    return tuple(found)


def lay_out_prompt(
    segments: Sequence[TextSegment | SegmentTokens],
    answer: TextSegment | SegmentTokens,
    text: TextTokenizer,
    has_system_prompt: bool,
    read_again: bool,
    dialogue: bool,
) -> tuple[SegmentTokens, ...]:
    """Return the tokens that precede an answer in training, which are the prompt for generating it.

    Args:
        segments: the document up to the answer. Earlier answers have a loss, and questions have none.
        answer: a stand-in for the start of the answer. Only its kind, and any `<think>` block, matter.
        dialogue: whether the model was trained in chat format.
    """
    found = tokenize_segments([*segments, answer], text, has_system_prompt, read_again)
    if dialogue and text.markers and not _is_plain_text(found):
        found = _mark_turns(found, text.markers, text)
    return found[:-1]


def to_parts(
    document: DocumentTokens, schedules: Mapping[str, ScaleSchedule], drop: bool = False
) -> list[Part]:
    """Convert a tokenized document to the text and image parts of a packed sequence.

    `drop` omits the text, for classifier-free guidance. It only affects documents with an image to predict,
    so an answer about an image is never omitted.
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
    """Return a document in chat format, with the text tokenizer's markers between its turns.

    Raises:
        ValueError: the tokenizer has no chat markers.
    """
    if text.markers is None:
        raise ValueError("the text tokenizer has no chat markers for dialogues")
    if _is_plain_text(document.segments):
        return document
    segments = _mark_turns(document.segments, text.markers, text)
    # The end token is appended to every document anyway.
    if _answers(document.segments)[-1] and text.markers.end != (text.end_id,):
        segments += (_text(text.markers.end, loss=not document.segments[-1].is_masked_answer),)
    return replace(document, segments=segments)


def _is_plain_text(segments: Segments) -> bool:
    return all(segment.kind == "text" and segment.loss for segment in segments)


def _mark_turns(segments: Segments, markers: Markers, text: TextTokenizer) -> tuple[SegmentTokens, ...]:
    """Replace the line breaks of a plain document by chat markers. The last answer is left open."""
    line_break = text.encode(LINE_BREAK)
    # With some tokenizers the line break is empty, like the `ids` of an image segment.
    is_break = [one.kind == "text" and one.ids.tolist() == line_break for one in segments]
    has_prompt = is_break[:3] == [False, True, False] and not any(map(_is_answer, segments[:3]))
    turns = [one for one, is_dropped in zip(segments, is_break, strict=True) if not is_dropped]
    opening, space = _build_opening(turns.pop(0) if has_prompt else None, markers, text)
    return (*opening, *_add_markers(turns, markers, text, space))


def _build_opening(
    prompt: SegmentTokens | None, markers: Markers, text: TextTokenizer
) -> tuple[Segments, str]:
    """Build the segments that precede a dialogue's first question, including any system prompt.

    Also return the whitespace to put at the start of that question.
    """
    if prompt is None:
        return [_text(markers.begin)], markers.question_space
    if (system := markers.system) is None:
        line = _prepend_space(markers.question_space, prompt, text), _text(text.encode(LINE_BREAK))
        return [_text(markers.begin), *line], ""
    turn = [_text(system.begin), _prepend_space(system.space, prompt, text), _text(system.question)]
    return turn, system.question_space


def _add_markers(
    segments: Segments, markers: Markers, text: TextTokenizer, space: str
) -> Iterator[SegmentTokens]:
    """Yield a dialogue's segments with chat markers between the turns, and a loss only on the answers."""
    was_answer = was_masked = False
    for segment, is_answer in zip(segments, _answers(segments), strict=True):
        if is_answer and not was_answer:
            opening, space = _open_answer(segment, markers, text)
            yield _text(opening)
        elif was_answer and not is_answer:
            yield _text(markers.end, loss=not was_masked)
            yield _text(markers.go_on)
            space = markers.question_space
        yield replace(_prepend_space(space, segment, text), loss=segment.loss and is_answer)
        was_answer, was_masked, space = is_answer, segment.is_masked_answer, ""


def _open_answer(answer: SegmentTokens, markers: Markers, text: TextTokenizer) -> tuple[Sequence[int], str]:
    """Return the ids before an answer, and the whitespace to put at the answer's start.

    An answer that starts with a special token has a `<think>` block, which replaces the template's empty one.
    """
    first = answer.ids[:1].tolist()
    # SentencePiece decodes its token for a space to nothing too, but not between two words.
    word = text.encode("a") if first and not text.decode(first) else []
    if not word or text.decode([*word, *first, *word]) != text.decode(2 * word):
        return markers.answer, markers.answer_space
    return list(takewhile(lambda id_: id_ != first[0], markers.answer)), ""


def _prepend_space(space: str, segment: SegmentTokens, text: TextTokenizer) -> SegmentTokens:
    """Prepend a marker's trailing whitespace to a text segment, and tokenize the two together.

    An image segment is returned unchanged.
    """
    if not space or segment.kind != "text":
        return segment
    return _text(text.encode(space + text.decode(segment.ids.tolist())), segment.loss)


def _answers(segments: Segments) -> list[bool]:
    """Return, for each segment of a document, whether it belongs to an answer."""
    learnt = list(map(_is_answer, segments))
    for number, (drawn, read) in enumerate(pairwise(segments), 1):
        is_same = drawn.kind == read.kind == "image" and np.array_equal(drawn.targets, read.targets)
        # A generated image that is repeated as an input belongs to the answer that generated it.
        if drawn.loss and is_same:
            learnt[number] = True
    return list(accumulate((segment.kind == "image" for segment in segments), or_)) if all(learnt) else learnt


def _is_answer(segment: SegmentTokens) -> bool:
    return segment.loss or segment.is_masked_answer


def _text(ids: Sequence[int], loss: bool = False) -> SegmentTokens:
    return SegmentTokens("text", loss, np.array(ids, np.uint32))
