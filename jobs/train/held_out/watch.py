"""Watch each family's held-out loss during a training, and warn once if it clearly rises.

The watch only reads losses that the trainer has measured. It changes neither the weights nor the metrics, and
its failures never end the training. Only rank 0 uses it, so it has no collective operations.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping

from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.training.process_group import log_failures
from nextscale.jobs.train.held_out.by_document import DocumentLoss
from nextscale.jobs.train.held_out.by_family import (
    FamilyLoss,
    Measurement,
    Source,
    publish_family_losses,
    read_family_losses,
)

_NOT_KEPT = "the held-out losses by family could not be kept"


class HeldOutWatch:
    """The best and the latest held-out loss of each family in the training that writes to `output`."""

    def __init__(self, output: str, log: Callable[[str], None]) -> None:
        self._output, self._log = output, log
        self._families: dict[str, FamilyLoss] = {}

    @property
    def best_steps(self) -> frozenset[int]:
        """The steps of this training's checkpoints that are the best of some family."""
        own, best = Source.of_training(self._output), (one.best for one in self._families.values())
        return frozenset(one.step for one in best if one.source.training == own.training)

    def resume(self, run: str, step: int) -> bool:
        """Take over the losses up to the checkpoint of `step` in `run`, and return whether there are any.

        `run` is this training's folder, or that of another training that was identical up to the step.
        """
        with log_failures(self._log, _NOT_KEPT):
            self._families = read_family_losses(run, step)
            if self._families and run.rstrip("/") != self._output.rstrip("/"):
                for one in self._families.values():
                    one.risen_at = None  # This training's log has had no warning yet.
                publish_family_losses(self._output, step, self._families)
        return bool(self._families)

    def observe(self, step: int, source: Source, losses: Iterable[tuple[str, DocumentLoss]]) -> None:
        """Record the held-out losses after `step` steps, and log a warning for each family's first rise.

        Args:
            source: the weights that were measured.
            losses: the family and the losses of each held-out document.
        """
        by_family: dict[str, dict[str, DocumentLoss]] = {}
        for family, one in losses:
            if one.image_tokens + one.text_tokens:
                by_family.setdefault(family, {})[one.document] = one
        with log_failures(self._log, _NOT_KEPT):
            for family, documents in sorted(by_family.items()):
                latest = _measure(step, source, documents)
                if math.isfinite(latest.loss):
                    self._update(family, digest(sorted(documents))[:16], latest)
            publish_family_losses(self._output, step, self._families)

    def _update(self, family: str, documents: str, latest: Measurement) -> None:
        known = self._families.get(family)
        if known is None or known.documents != documents:
            self._families[family] = FamilyLoss(documents=documents, start=latest, best=latest, latest=latest)
            return
        known.latest = latest
        if latest.loss < known.best.loss:
            known.best = latest
        elif known.risen_at is None and known.has_risen:
            known.risen_at = latest.step
            name = known.best.source.find_name(self._output)
            better = f". The best model for {family} so far is {name}" if name else ""
            self._log(f"warning: {known.describe_rise(family)}{better}")


def _measure(step: int, source: Source, documents: Mapping[str, DocumentLoss]) -> Measurement:
    """Average the losses of one family's documents, over all tokens and for each document."""
    ordered = [documents[key] for key in sorted(documents)]
    sums = [one.image_loss + one.text_loss for one in ordered]
    tokens = [one.image_tokens + one.text_tokens for one in ordered]
    by_document = [round(loss / count, 4) for loss, count in zip(sums, tokens, strict=True)]
    return Measurement(step=step, source=source, loss=sum(sums) / sum(tokens), by_document=by_document)
