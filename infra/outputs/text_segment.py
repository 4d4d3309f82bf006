"""Define the texts of a document, which are also the texts of a prompt."""

from __future__ import annotations

from operator import not_
from typing import Literal

from pydantic import BaseModel, ConfigDict, Field


class TextSegment(BaseModel):
    """A piece of text in a document. `loss` says whether the training loss is computed on it."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    kind: Literal["text"] = "text"
    text: str
    loss: bool = True
    is_masked_answer: bool = Field(default=False, exclude_if=not_)
    """Whether a text without a loss is an assistant's turn, which later turns refer to."""

    @property
    def is_answer(self) -> bool:
        """Whether the text is not part of a question or of a system prompt."""
        return self.loss or self.is_masked_answer
