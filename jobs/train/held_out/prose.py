"""Measure a model's loss on some fixed prose, to notice if training makes it forget its language.

Only the trainings of a recipe that starts from a published language model are measured. The prose in
`prose.txt` is eight English paragraphs that were written for this purpose, so no model has trained on them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch

from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.models.load import NAME_A_BACKBONE
from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.models.settings import LANGUAGE_MODELS, Model
from nextscale.jobs.train.held_out.prose_record import PROSE, ProseLoss
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.text_loading import load_text
from nextscale.model.hub import PIN
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loss import LossReport
from nextscale.model.transformer.sequence.layout import PackedBatch, TextPart, pack

Measure = Callable[[Sequence[PackedBatch]], Sequence[LossReport]]
"""A function that returns the losses of batches without training. All processes must call it together."""


def read_paragraphs() -> list[str]:
    """Return the paragraphs of the prose. Each is measured as a document of its own."""
    return Path(__file__).with_name("prose.txt").read_text("utf-8").strip().split("\n\n")


def starts_from_language_model(model: Model) -> bool:
    """Return whether a recipe's initial model is a published language model, and not a nextscale model.

    Raises:
        UserError: the model cannot be found.
    """
    if model.pretrained is None:
        return False
    with blame_setting("model.pretrained", NAME_A_BACKBONE):
        return model.pretrained.partition(PIN)[0] in LANGUAGE_MODELS or not find_export(model.pretrained)


def is_prose_measured(model: Model, start_from: str | None, inputs: Mapping[str, Sequence[str]]) -> bool:
    """Return whether a training measures the loss on prose, given its input folders by asset key.

    A later training follows the earlier one, so that its workers do not need the language model's files.
    """
    if (earlier := _read_earlier_metadata(inputs)) is not None:
        return PROSE in earlier
    return not start_from and starts_from_language_model(model)


def _read_earlier_metadata(inputs: Mapping[str, Sequence[str]]) -> Mapping[str, Any] | None:
    """Return the manifest's metadata of the training among a job's inputs, or None if there is none."""
    folder = next((some[0] for key, some in inputs.items() if key.startswith("training/")), None)
    if folder is None:
        return None
    manifest = find_manifest(folder)
    return manifest.metadata if manifest else {}


class ProseWatch:
    """The loss on the prose during one training, compared with the loss of the language model."""

    def __init__(
        self,
        measure: Measure,
        config: TransformerConfig,
        text_tokenizer: str,
        inputs: Mapping[str, Sequence[str]],
        multiple: int | None = None,
    ) -> None:
        """Measure the training's initial weights, so the model must not have loaded a checkpoint yet.

        Args:
            inputs: the training's input folders by asset key. An earlier training among them provides the
                loss of the language model.
            multiple: the multiple of positions to pad the batch to, or None for no padding.
        """
        text = load_text(text_tokenizer)
        documents = [[TextPart(text.encode(one)[: config.max_positions - 2])] for one in read_paragraphs()]
        self._measure, self._batch = measure, pack(documents, config)
        if multiple:
            self._batch = pack(documents, config, -(-len(self._batch.tokens_T) // multiple) * multiple)
        self._end_id, self._has_warned = config.end_id, False
        self._start = self.measure()
        earlier = _read_earlier_metadata(inputs)
        self._reference = earlier[PROSE]["reference"] if earlier else self._start

    def measure(self) -> float:
        """Return the current weights' mean loss on the prose, in nats per token."""
        with torch.random.fork_rng(devices=[]):
            (report,) = self._measure([self._batch])
        # Training teaches a model where its documents end, which is no gain in language.
        is_word_P = self._batch.targets_T[self._batch.supervised.places_P] != self._end_id
        return float(report.losses_P.detach().cpu()[is_word_P].double().mean())

    def find_warning(self, loss: float, training: str) -> str | None:
        """Return a warning the first time that a measured loss has risen too far, and otherwise None."""
        result = ProseLoss(reference=self._reference, start=self._start, end=loss)
        if self._has_warned or not result.has_risen:
            return None
        self._has_warned = True
        return f"warning: {result.describe_rise(training)}"

    def summarise(self) -> dict[str, Any]:
        """Measure the final weights, and return the entry for the training's manifest."""
        return {
            PROSE: ProseLoss(reference=self._reference, start=self._start, end=self.measure()).model_dump()
        }
