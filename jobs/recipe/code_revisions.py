"""Define the recipe section that trains a model again after its code was edited."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, Strict

from nextscale.infra.config.section import Section

_Label = Annotated[str, Field(pattern=r"^[\w.-]{1,64}$")] | Annotated[int, Strict()] | None


class CodeRevisions(Section):
    """Labels for your own edits of the code, such as `new-norm`. A new label trains that part again, and what
    follows it. The earlier models stay in the home. See docs/guide/change-model.md.
    """

    transformer: _Label = None
    """The label for all stages of the transformer."""
    grpo: _Label = None
    """The label for reinforcement learning."""
    tokenizer: _Label = None
    """The label for the three stages of the image tokenizer."""
    semantic: _Label = None
    """The label for the semantic encoder."""
    diffusion: _Label = None
    """The label for the diffusion decoder."""
