"""Assign each curated image an understanding task, and build the VLM question for that task.

Each question also carries a fallback answer from the source's own data, which is used if there is no VLM.
"""

from __future__ import annotations

from typing import Any, Literal

from nextscale.infra.outputs.document import Document, format_id
from nextscale.jobs.common.vlm.answers import Answer, Caption, QuestionAnswer
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.curate.documents import caption_of
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.curate.quotas import fraction
from nextscale.jobs.curate.understanding import FAMILY
from nextscale.jobs.curate.understanding.read import FoundText
from nextscale.jobs.curate.understanding.settings import WriteSettings

Task = Literal["rewritten", "knowledge", "inverted", "text_rich"]

DESCRIBE = (
    "Describe this picture.",
    "What does the picture show?",
    "What can you see here?",
    "Write a caption for this picture.",
    "Tell me what is in this image.",
)
"""The prompts that ask for a caption in a document. A hash of the sample id selects the prompt."""

READ = "What does the text in this picture say?"


def choose_task(sample_id: int, found: FoundText | None, settings: WriteSettings, seed: int) -> Task | None:
    """Choose an image's task: `text_rich` if OCR found enough text, else at random by a hash of its id.

    The result is None for an image that gets no task.
    """
    rich = settings.text_rich
    if rich and found and found.characters >= rich.min_characters and found.confidence >= rich.min_confidence:
        return "text_rich"
    shares: dict[Task, float] = {
        "inverted": settings.inverted,
        "knowledge": settings.knowledge,
        "rewritten": settings.rewritten,
    }
    drawn = fraction(seed, FAMILY, sample_id)
    for task, share in shares.items():
        if drawn < share:
            return task
        drawn -= share
    return None


def question_of(
    document: Document, task: Task, image: bytes, found: FoundText | None
) -> Question[Any] | None:
    """Build the VLM question for an image's task, or return None for `inverted`, which needs no VLM."""
    caption = caption_of(document)
    answer: type[Answer] = QuestionAnswer
    own: Answer | None
    if task == "rewritten":
        prompt, answer, own = "rewrite_caption", Caption, Caption(caption=caption)
    elif task == "knowledge":
        prompt, own = "knowledge_question", known_of(document.metadata.get("truth"))
    elif task == "text_rich":
        assert found is not None
        prompt, own = "ocr_question", QuestionAnswer(question=READ, answer=found.text)
        caption = f"{found.text}\n{caption}"
    else:
        return None
    key, values = format_id(document.sample_id), {"caption": caption}
    return Question(key, prompt, answer, images=(image,), values=values, own=own)


def turns_of(document: Document, answer: Answer | None, seed: int) -> tuple[str, str]:
    """Convert a VLM answer to the question and the answer of the training document.

    For the task `inverted`, the question is empty and the answer is the original caption.
    """
    if isinstance(answer, QuestionAnswer):
        return answer.question, answer.answer
    if isinstance(answer, Caption):
        return DESCRIBE[int(fraction(seed + 1, FAMILY, document.sample_id) * len(DESCRIBE))], answer.caption
    return "", caption_of(document)


def known_of(truth: dict[str, Any] | None) -> QuestionAnswer | None:
    """Build a question and its answer from a synthetic image's ground truth, or return None without it."""
    if not truth:
        return None
    question, answer = oracle().question(truth)
    return QuestionAnswer(question=question, answer=answer)
