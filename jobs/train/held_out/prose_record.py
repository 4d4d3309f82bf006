"""Define the record of a training's loss on prose, and the limits that protect a language model.

`prose.py` measures the loss. This module does not import torch, so that checks can read the record.
"""

from __future__ import annotations

from nextscale.infra.config.section import Section

PROSE = "prose_loss"
"""The key of the `ProseLoss` in a training's manifest."""

PROSE_METRIC = "held_out/prose"
"""The name of the metric that holds the loss on the prose at a checkpoint."""

MAX_RISE = 0.15
"""The rise above the language model's loss, in nats per token, from which a training warns."""

MAX_LEARNING_RATE = 5e-4
"""The learning rate above which a language model's weights are trained as if they were random."""


class ProseLoss(Section):
    """The loss on the fixed prose, in nats per token."""

    reference: float
    """The loss of the language model, before the first training."""
    start: float
    """The loss at the start of this training."""
    end: float

    @property
    def has_risen(self) -> bool:
        """Whether the loss has ended more than `MAX_RISE` above the language model's."""
        return self.end - self.reference > MAX_RISE

    def describe(self) -> str:
        """Return a sentence that compares the loss with the language model's."""
        before = f"the language model's was {self.reference:.2f}"
        return f"the loss on prose is {self.end:.2f} nats per token, and {before}"

    def describe_rise(self, training: str) -> str:
        """Return the warning that the model is forgetting its language, with the settings that prevent it.

        Args:
            training: the dotted key of the training's section, such as `stages.sft`.
        """
        if self.start - self.reference > self.end - self.start:
            fix = "Most of the rise comes from earlier stages: lower their rates, or give them more text"
        else:
            fix = f"Lower {training}.learning_rate, or mix in more text: sources.text, or replay.texts.share"
        return f"the model is forgetting its language: {self.describe()}. {fix}"
