"""Let a model learn its replay texts from the language model's whole distribution, instead of from samples.

A sampled token is a noisy target. Its gradient does not vanish even at the language model's own weights, and
a text that is read again is learnt by heart. Both raise the loss on other prose.

With a head W, the gradient of the cross-entropy for a hidden state is `q W - W[target]`, where q is the
model's distribution. For the language model's distribution p as the target, it is `q W - p W`. The teacher
computes the difference, `W[target] - p W`, with its own head, and `pack_loss` adds it to the gradient. That
is exact while the text head is frozen. Rows that learn, such as those of the chat markers, still get the
sampled tokens as their targets, and the difference is then only approximate.

Shapes: T positions of a pack, P supervised positions, X those of the texts, V text ids, E hidden width.
"""

from __future__ import annotations

from dataclasses import replace

import torch

from nextscale.infra.families import TEXT_ONLY
from nextscale.jobs.common.models.load import load_language_model
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.models.text_loading import load_text
from nextscale.jobs.train.loader import Batch
from nextscale.model.transformer.loss import MAX_LOGITS
from nextscale.model.transformer.sequence.layout import IGNORED, PackedBatch, TextPart, pack


class Teacher:
    """A frozen copy of the language model that a recipe starts from."""

    def __init__(self, model: Model, weight: float, device: torch.device, dtype: torch.dtype) -> None:
        """Load the language model. `weight` multiplies the loss weight of the texts' tokens."""
        assert model.pretrained is not None
        with torch.random.fork_rng(devices=[]):
            loaded = load_language_model(model.pretrained, load_text(model.text_tokenizer))
        self._model, self._weight, self._device = loaded.to(device, dtype).eval(), weight, device

    @torch.no_grad()
    def annotate(self, batch: Batch) -> PackedBatch:
        """Return a batch's sequence with the weights and the gradient offsets of its text-only documents."""
        packed, config = batch.packed, self._model.config
        documents = zip(packed.spans, batch.families, strict=True)
        spans = [span for span, family in documents if family in TEXT_ONLY]
        if not spans:
            return packed
        places = torch.cat([torch.arange(*span) for span in spans])
        weights_T, is_learnt = packed.weights_T.clone(), packed.targets_T[places] != IGNORED
        weights_T[places] *= self._weight
        places_X = places[is_learnt]
        texts = pack([[TextPart(packed.tokens_T[start:end].numpy())] for start, end in spans], config)
        hidden_XE = self._model.hidden(texts.to(self._device))[is_learnt.to(self._device)]
        head_VE = self._model.lm_head.weight
        expected_XE = torch.cat(
            [
                (part @ head_VE.T).float().softmax(-1).to(head_VE.dtype) @ head_VE
                for part in torch.split(hidden_XE, max(1, MAX_LOGITS // len(head_VE)))
            ]
        )
        offsets_XE = head_VE[packed.targets_T[places_X].to(self._device)].float() - expected_XE
        supervised_P = packed.supervised.places_P
        offsets_PE = offsets_XE.new_zeros(len(supervised_P), config.hidden)
        offsets_PE[torch.searchsorted(supervised_P, places_X).to(self._device)] = offsets_XE
        return replace(packed, weights_T=weights_T, offsets_PE=offsets_PE)
