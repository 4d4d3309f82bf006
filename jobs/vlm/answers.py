"""The answers that the prompts of this package ask for."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from nextscale.jobs.sources import settings as sources

SubjectKind = Literal["human", "animal", "object", "abstract", "style", "none"]
"""What two pictures may share (paper 5.3); `none` if they share nothing."""


def _filled(text: str) -> str:
    if not text.strip():
        raise ValueError("the text is empty")
    return " ".join(text.split())


# A validator rather than a limit in the schema: some servers do not support `minLength`.
Text = Annotated[str, AfterValidator(_filled)]
"""Non-empty text, with each run of whitespace reduced to one space."""


class Answer(BaseModel):
    """Base of answers: immutable, with no extra fields."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class Caption(Answer):
    """`caption` and `rewrite_caption`: what a picture shows."""

    caption: Text


class EditVerdict(Answer):
    """`edit_judge`: whether the result follows the instruction."""

    reason: Text
    score: int = Field(ge=0, le=10)
    follows: bool


class PictureScore(Answer):
    """`picture_score`: how well a picture shows what was asked for."""

    reason: Text
    score: int = Field(ge=0, le=10)


class EditTask(Answer):
    """`edit_task`: which kind of edit an instruction asks for."""

    task: sources.EditTask


class SubjectVerdict(Answer):
    """`subject_match`: whether two pictures share a subject, and which."""

    shared: bool
    kind: SubjectKind
    subject: str
    """Such as `a brown dog with a red collar`; empty if nothing is shared."""


class QuestionAnswer(Answer):
    """`knowledge_question` and `ocr_question`: a question that the picture answers, and its answer."""

    question: Text
    answer: Text


class Thought(Answer):
    """`thinking`: an instruction that does not name what to draw, and how it follows from it."""

    instruction: Text
    reasoning: Text


class Contents(Answer):
    """`canvas_contents`: whether an image shows what some editing tasks need."""

    text: bool
    person: bool


class Instruction(Answer):
    """`canvas_instruction`: what to ask of an image editor."""

    instruction: Text


class Transition(Answer):
    """`transition`: what changes from one frame of a video to a later one."""

    text: Text
