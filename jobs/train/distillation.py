"""Let a model learn its replay texts from the language model's whole distribution, instead of from samples.

A sampled token is a noisy target. Its gradient does not vanish even at the language model's own weights, and
a text that is read again is learnt by heart. Both raise the loss on other prose.

With a head W, the gradient of the cross-entropy for a hidden state is `q W - W[target]`, where q is the
model's distribution. For the language model's distribution p as the target, it is `q W - p W`. The teacher
computes the difference, `W[target] - p W`, with its own head, and the loss adds it to the gradient. That
is exact while the text head is frozen.

The rows of the chat markers may learn, so they are left out of W. Their part of the difference is added to
the gradient of their logits instead. Otherwise a marker's row would learn to end a text wherever it was cut,
while the hidden states would learn not to, and the two would pull against each other.

Shapes: T positions of a pack, P supervised positions, X those of the texts, V text ids, E hidden width, R
rows that learn, O = E + R offsets.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import torch
from torch import Tensor

from nextscale.infra.families import TEXT_ONLY
from nextscale.jobs.common.models.load import load_language_model
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.precision import how_to_compute
from nextscale.jobs.train.loader import Batch
from nextscale.model.exports.text_loading import load_text
from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.loss import count_chunk_positions
from nextscale.model.transformer.sequence.layout import IGNORED, PackedBatch, TextPart, pack

MAX_POSITIONS = 2**14
"""The number of text positions from which the teacher takes no further pack into a forward pass."""


class Teacher:
    """A frozen copy of the language model that a recipe starts from."""

    def __init__(
        self,
        model: Model,
        weight: float,
        device: torch.device,
        dtype: torch.dtype,
        trained_ids: Sequence[int] = (),
    ) -> None:
        """Load the language model.

        Args:
            weight: the factor for the loss weight of the texts' tokens.
            trained_ids: the tokens whose rows of the student's head are trained separately.
        """
        assert model.pretrained is not None
        with torch.random.fork_rng(devices=[]):
            loaded = load_language_model(model.pretrained, load_text(model.text_tokenizer))
        self._model, self._weight, self._device = loaded.to(device, dtype).eval(), weight, device
        self._trained_R = torch.tensor(trained_ids, dtype=torch.int64, device=device)

    @torch.no_grad()
    def annotate(self, batches: Sequence[Batch]) -> list[PackedBatch]:
        """Return the batches' sequences with the weights and gradient offsets of their text-only documents.

        The texts of several batches share a forward pass. Nothing waits for a GPU.
        """
        found = [batch.packed for batch in batches]
        waiting: dict[int, list[tuple[int, int]]] = {}
        for number, batch in enumerate(batches):
            documents = zip(batch.packed.spans, batch.families, strict=True)
            if spans := [span for span, family in documents if family in TEXT_ONLY]:
                waiting[number] = spans
            positions = sum(stop - start for own in waiting.values() for start, stop in own)
            if waiting and (positions >= MAX_POSITIONS or number == len(batches) - 1):
                annotated = self._annotate_together([found[n] for n in waiting], list(waiting.values()))
                for index, packed in zip(waiting, annotated, strict=True):
                    found[index] = packed
                waiting = {}
        return found

    def _annotate_together(
        self, packs: Sequence[PackedBatch], spans: Sequence[Sequence[tuple[int, int]]]
    ) -> list[PackedBatch]:
        """Annotate packs in one forward pass, given the spans of each pack's text-only documents."""
        places = [torch.cat([torch.arange(*span) for span in own]) for own in spans]
        targets = [one.targets_T[own] for one, own in zip(packs, places, strict=True)]
        texts = [one.tokens_T[slice(*span)] for one, own in zip(packs, spans, strict=True) for span in own]
        counts = [int((own != IGNORED).sum()) for own in targets]
        offsets = torch.split(self._compute_offsets(texts, torch.cat(targets)), counts)
        found = []
        for packed, own, offsets_XO in zip(packs, places, offsets, strict=True):
            weights_T, supervised_P = packed.weights_T.clone(), packed.supervised.places_P
            weights_T[own] *= self._weight
            rows_X = torch.searchsorted(supervised_P, own[packed.targets_T[own] != IGNORED])
            offsets_PO = offsets_XO.new_zeros(len(supervised_P), offsets_XO.shape[1])
            offsets_PO.index_copy_(0, copy_to_device(rows_X, self._device), offsets_XO)
            found.append(replace(packed, weights_T=weights_T, offsets_PO=offsets_PO))
        return found

    def _compute_offsets(self, texts: Sequence[Tensor], targets_T: Tensor) -> Tensor:
        """Return the offsets [X, O] of the positions of the joined texts that have a target."""
        multiple, head_VE = how_to_compute(self._device)[1] or 1, self._model.lm_head.weight
        length = len(targets_T) + -len(targets_T) % multiple
        batch = pack([[TextPart(ids.numpy())] for ids in texts], self._model.config, length)
        places_X = (targets_T != IGNORED).nonzero()[:, 0]
        hidden_XE = self._model.hidden(batch.to(self._device))[copy_to_device(places_X, self._device)]
        chunks = torch.split(hidden_XE, count_chunk_positions(len(head_VE), self._device))
        targets_X, trained_R = copy_to_device(targets_T[places_X], self._device), self._trained_R
        # A softmax of half precision computes in fp32 by itself.
        distributions = ((chunk @ head_VE.T).softmax(-1) for chunk in chunks)
        expected = [torch.cat([one @ head_VE, one[:, trained_R]], 1) for one in distributions]
        sampled_XO = torch.cat([head_VE[targets_X].float(), targets_X[:, None] == trained_R], 1)
        offsets_XE, offsets_XR = (sampled_XO - torch.cat(expected)).tensor_split([head_VE.shape[1]], 1)
        return torch.cat([offsets_XE - offsets_XR @ head_VE[trained_R].float(), offsets_XR], 1)
