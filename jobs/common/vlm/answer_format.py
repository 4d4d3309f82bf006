"""Request an answer format in a prompt, and parse the answer from a model's output.

A single text field is requested as plain text, and several as labelled lines. An answer with a closed field
(a choice, a boolean or a bounded integer) is requested as JSON. Prompts never show an example of the format,
because small models reply with the example. The parser accepts every format, whichever was requested.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Literal, get_args, get_origin

from pydantic import BaseModel, ValidationError
from pydantic.fields import FieldInfo

from nextscale.jobs.common.vlm.question import A

_MAX_JSON_STARTS = 32
"""The maximum number of opening braces in a reply that are tried as the start of its JSON object."""

_THOUGHT_END = re.compile(r"</think(?:ing)?>|\[/THINK]|◁/think▷")
_THOUGHT_START = re.compile(r"<think(?:ing)?>|\[THINK]|◁think▷")
_WRAPPER = re.compile(r"</?answer>|<\|(?:begin|end)_of_box\|>|^```\w*$|\*\*", re.MULTILINE)
_PREAMBLE = re.compile(
    r"(?:(?:sure|certainly|okay|of course)[,.!]\s+)?(?:here(?:['\u2019]s| is| are)\b[^:\n]{0,120}:\s+)?", re.I
)
_JSON = re.compile(r"""^[{\[]|\{\s*["']\w+["']\s*:""")
_QUOTED = re.compile(r'["“]([^"“”]*)["”]')


def text_fields(answer: type[BaseModel]) -> list[str]:
    """Return the names of an answer class's free-text fields."""
    return [name for name, field in answer.model_fields.items() if field.annotation is str]


def is_free(answer: type[BaseModel]) -> bool:
    """Return whether all fields of an answer class are free text."""
    return text_fields(answer) == list(answer.model_fields)


def options(field: FieldInfo) -> list[Any]:
    """Return the allowed values of a choice, boolean or bounded integer field, or [] for any other field."""
    if get_origin(field.annotation) is Literal:
        return list(get_args(field.annotation))
    if field.annotation is bool:
        return [True, False]
    low, high = (
        next((getattr(m, end) for m in field.metadata if hasattr(m, end)), None) for end in ("ge", "le")
    )
    return (
        list(range(low, high + 1)) if field.annotation is int and low is not None and high is not None else []
    )


def label(name: str) -> str:
    """Return the label that starts a field's line in a plain-text answer, such as `Reason:`."""
    return f"{name.replace('_', ' ').capitalize()}:"


def instruction(answer: type[BaseModel], as_json: bool) -> str:
    """Return the sentence that tells the model to answer as JSON or as labelled lines.

    The result is empty for a plain-text answer with a single text field.
    """
    fields = answer.model_fields
    if as_json:
        keys = ", ".join(
            f'"{name}"{_describe_options(field, "true or false")}' for name, field in fields.items()
        )
        return f"Answer with one JSON object that has these keys: {keys}."
    if is_free(answer) and len(fields) == 1:
        return ""
    starts = ", then ".join(
        f'"{label(name)}"{_describe_options(field, "yes or no")}' for name, field in fields.items()
    )
    return f"Begin the lines of your reply with {starts}."


def _describe_options(field: FieldInfo, flag: str) -> str:
    if not (values := options(field)):
        return ""
    if field.annotation is int:
        return f" (a whole number from {values[0]} to {values[-1]})"
    return f" ({flag})" if field.annotation is bool else f" (one of {', '.join(map(str, values))})"


def without_thoughts(text: str) -> str:
    """Return a model's output without its reasoning, such as a `<think>` block.

    The opening tag may be missing, because some chat templates write it for the model.
    """
    return _THOUGHT_START.split(_THOUGHT_END.split(text)[-1], maxsplit=1)[0].strip()


def find_answer(text: str, answer: type[A]) -> A | None:
    """Parse an answer from a model's output, or return None if nothing in it matches the answer's schema.

    The reasoning must already have been removed from `text`.
    """
    text = _WRAPPER.sub("", text).strip()
    for found in _find_json_objects(text):
        with suppress(ValidationError):
            return answer.model_validate_json(found)
    if _JSON.search(text):  # Broken JSON must not be accepted as free text.
        return None
    values = _split_labelled_lines(_PREAMBLE.sub("", text, count=1), answer)
    with suppress(ValidationError):
        return answer.model_validate(
            {name: _clean_value(said, answer.model_fields[name]) for name, said in values}
        )
    return None


def _find_json_objects(text: str) -> Iterator[str]:
    for brace in islice(re.finditer(r"\{", text), _MAX_JSON_STARTS):
        with suppress(ValueError, RecursionError):
            yield text[brace.start() : json.JSONDecoder().raw_decode(text, brace.start())[1]]


def _split_labelled_lines(text: str, answer: type[BaseModel]) -> list[tuple[str, str]]:
    """Split labelled lines into (field name, text) pairs. An answer with a single field needs no label."""
    names = list(answer.model_fields)
    if len(names) == 1:
        return [(names[0], re.sub(rf"(?i)^#* ?(?:{label(names[0])}|description:)", "", text))]
    labels = {
        name: re.search(rf"(?i)(?:^[-*# \d.]{{0,6}}|(?<=[.?!,] )){label(name)}", text, re.M) for name in names
    }
    found = sorted((one.start(), one.end(), name) for name, one in labels.items() if one)
    ends = [start for start, *_ in found[1:]] + [len(text)]
    return [(name, text[begin:end]) for (_, begin, name), end in zip(found, ends, strict=False)]


def _clean_value(said: str, field: FieldInfo) -> str:
    said = said.strip()
    if field.annotation is str:
        return quoted[1] if (quoted := _QUOTED.fullmatch(said)) else said
    word = said.partition("\n")[0].strip("\"'`., ").lower()
    return word.removesuffix(f"/{values[-1]}") if (values := options(field)) else said
