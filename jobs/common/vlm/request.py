"""Prepare a question for sending, with its prompt text, images, answer schema and cache key."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from PIL import Image
from pydantic import BaseModel

from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.media.images import decode, picture_format
from nextscale.jobs.common.vlm.answer_format import find_answer, instruction, is_free, without_thoughts
from nextscale.jobs.common.vlm.invalid_answers import EMPTY, MISFIT, find_fault, is_refusal
from nextscale.jobs.common.vlm.prompts import fill_prompt, template
from nextscale.jobs.common.vlm.prompts.example_answers import format_example
from nextscale.jobs.common.vlm.prompts.short_prompts import SHORT_PROMPTS
from nextscale.jobs.common.vlm.question import A, Problem, Question
from nextscale.jobs.common.vlm.settings import Asked, TransformersModel
from nextscale.model.hub import PIN
from nextscale.model.images.decoding import blame_image
from nextscale.model.images.encoding import message_part

_LOSSLESS = ("png", "gif", "bmp", "tif")
_QUALITY = 95

_NO_HINT = re.compile(r"\n\nThe text between the marks[^\n]*\n\n<<<\n\n>>>")
_CACHE_KEY_SETTINGS = {
    "model",
    "temperature",
    "max_tokens",
    "max_side",
    "extra_body",
    "split_images",
    "repetition_penalty",
}
"""The settings that affect an answer, and so are part of its cache key, as they are of a fingerprint."""

Message = dict[str, Any]


@dataclass(frozen=True)
class Request[A: BaseModel]:
    """A question that is ready to send to a model. Its images are decoded and downscaled only when needed."""

    question: Question[A]
    text: str
    """The prompt text to send, with its placeholders filled in."""
    schema: dict[str, Any]
    """The JSON schema of the answer, or {} if the answer is requested as plain text.

    It has no optional or extra fields, as strict servers require.
    """
    name: str
    """The cache key: a SHA-256 of everything that determines the answer, but not of where the model runs."""
    template: str = field(default="", kw_only=True)
    """The prompt's fixed wording, used to detect answers that merely echo it."""

    def images(self, max_side: int) -> list[Image.Image]:
        """Decode the question's images as RGB, and downscale them to at most `max_side` pixels per side.

        Raises:
            DecodeError: an image cannot be decoded or resized.
        """
        found = []
        for data in self.question.images:
            found.append(decode(data, self.question.max_pixels))
            with blame_image(data):
                found[-1].thumbnail((max_side, max_side), Image.Resampling.LANCZOS)
        return found

    def messages(self, max_side: int) -> list[Message]:
        """Build the chat messages: a single user message with the images, followed by the prompt text.

        Multiple images are numbered. An image is sent as PNG if the original is lossless, and otherwise as
        JPEG.

        Args:
            max_side: the maximum length of an image's longer side, in pixels. Larger images are downscaled.

        Raises:
            DecodeError: an image cannot be decoded, resized or encoded.
        """
        parts: list[Message] = []
        pictures = zip(self.question.images, self.images(max_side), strict=True)
        for number, (data, picture) in enumerate(pictures, start=1):
            if len(self.question.images) > 1:
                parts.append({"type": "text", "text": f"Picture {number}:"})
            kind = "png" if picture_format(data) in _LOSSLESS else "jpeg"
            with blame_image(data):
                parts.append(message_part(picture, kind, quality=_QUALITY))
        content: Any = [*parts, {"type": "text", "text": self.text}] if parts else self.text
        return [{"role": "user", "content": content}]

    def parse(self, text: str) -> A | None:
        """Parse a model's output (plain text, labelled lines or JSON) into an answer, or None if unusable."""
        said = without_thoughts(text)
        answer = find_answer(said, self.question.answer)
        is_refused = is_refusal(said) and "{" not in said
        return None if answer is None or is_refused or find_fault(answer, self.template) else answer

    def explain(self, text: str) -> tuple[Problem, str]:
        """Return the problem and its detail that explain why `parse` found no answer in a model's output."""
        if is_refusal(said := without_thoughts(text)):
            return "refused", ""
        answer = find_answer(said, self.question.answer)
        fault = find_fault(answer, self.template) if answer is not None else None
        return "malformed", fault or (MISFIT if said else EMPTY)


def prepare(question: Question[A], settings: Asked) -> Request[A]:
    """Build the `Request` for a question, with its filled prompt, format instruction and cache key.

    Raises:
        UserError: there is no such prompt, or a placeholder has no value.
    """
    from openai import pydantic_function_tool  # The import takes half a second, and many runs use no VLM.

    prompts = (SHORT_PROMPTS if settings.short_prompts else {}) | settings.prompts
    text, wording = fill_prompt(question.prompt, question.values, prompts), template(question.prompt, prompts)
    function: dict[str, Any] = dict(pydantic_function_tool(question.answer)["function"])
    schema: dict[str, Any] = function["parameters"]
    # The answer class's docstring is for readers of the code, and must not affect cache keys.
    schema.pop("description", None)
    ending = "" if question.prompt in prompts else format_example(question.prompt)
    content = {
        "images": question.checksums,
        "text": text + ending,
        "schema": schema,
        **{name: value for name, value in as_compared(settings).items() if name in _CACHE_KEY_SETTINGS},
    }
    if is_local := isinstance(settings, TransformersModel):
        content |= {"kind": settings.kind, "commit": settings.model.partition(PIN)[2]}
    # A recipe's prompt that asks for JSON is assumed to describe the format itself. A local model's answer is
    # constrained to labelled lines.
    wants_json = "json" in wording.lower()
    as_json = not is_local and (wants_json or not is_free(question.answer))
    form = "" if wants_json else instruction(question.answer, as_json)
    sent = f"{_NO_HINT.sub('', text)}\n\n{form}".strip()
    echoed = f"{wording}{format_example(question.prompt)} {form}"
    return Request(question, sent, schema if as_json else {}, digest(content), template=echoed)
