"""Define the answer schema of each VLM prompt, as a pydantic model."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict, Field

from nextscale.jobs.ingest.sources import settings as sources

SubjectKind = Literal["human", "animal", "object", "abstract", "style", "none"]
"""The kind of subject that two images share (paper 5.3), or `none` if they share nothing."""


def _normalise_text(text: str) -> str:
    if not text.strip():
        raise ValueError("the text is empty")
    return " ".join(text.split())


# This is a validator and not a limit in the schema, because some servers do not support `minLength`.
Text = Annotated[str, AfterValidator(_normalise_text)]
"""Non-empty text, with each run of whitespace reduced to one space."""


class Answer(BaseModel):
    """The base class of VLM answers, which are immutable and allow no extra fields."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class Caption(Answer):
    """A description of an image: the answer to the prompts `caption` and `rewrite_caption`."""

    caption: Text


class EditVerdict(Answer):
    """A verdict on whether an edited image follows its instruction: the answer to the prompt `edit_judge`."""

    reason: Text
    score: int = Field(ge=0, le=10)
    follows: bool


class PictureScore(Answer):
    """A score from 0 to 10 for how well an image matches its prompt: the answer to `picture_score`."""

    reason: Text
    score: int = Field(ge=0, le=10)


class EditTask(Answer):
    """The kind of edit that an instruction requests: the answer to the prompt `edit_task`."""

    task: sources.EditTask


class SubjectVerdict(Answer):
    """A verdict on whether two images share a subject, and which: the answer to `subject_match`."""

    shared: bool
    kind: SubjectKind
    subject: str
    """The shared subject, such as `a brown dog with a red collar`. It is empty if nothing is shared."""


class QuestionAnswer(Answer):
    """A question about an image with its answer, for the prompts `knowledge_question` and `ocr_question`."""

    question: Text
    answer: Text


class Thought(Answer):
    """An instruction that names its subject indirectly, and the reasoning that works out what to generate.

    This is the answer to the prompt `thinking`.
    """

    instruction: Text
    reasoning: Text


class Contents(Answer):
    """A report of whether an image shows readable text or a person: the answer to `canvas_contents`.

    Some editing tasks need one or the other.
    """

    text: bool
    person: bool


class Instruction(Answer):
    """An instruction for an image editing model: the answer to the prompt `canvas_instruction`."""

    instruction: Text


class Transition(Answer):
    """A description of the change between two video frames: the answer to the prompt `transition`."""

    text: Text
