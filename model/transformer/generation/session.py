"""Track what the rows of a key-value cache hold, and prepare the inputs of the steps in `steps.py`.

The CPU knows the length and the RoPE position of every row without asking the device. A row always holds the
beginning of its document, with the positions in the order of their attention steps.

Shapes: B documents, R rows, Q new positions of a row, K tokens sampled in a row, T positions of a pack or
text ids of a row, L cells of a scale, N codes so far, E hidden width.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device, copy_together
from nextscale.model.transformer.generation import steps
from nextscale.model.transformer.generation.chunks import row_chunks
from nextscale.model.transformer.generation.kv_cache import round_up_to_window
from nextscale.model.transformer.generation.replay import Workspace
from nextscale.model.transformer.generation.sampling import TextSampling
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.adapter import adapted
from nextscale.model.transformer.sequence.layout import (
    ImagePart,
    Part,
    TextPart,
    duration,
    pack,
    position_count,
    with_begin,
)

_PADDED_TO = 16
"""The multiple to which contexts and texts are padded, so that prompts of similar length share steps."""

_SHORT = 64
"""The length up to which all contexts are read together. Longer contexts are grouped by length."""

_TEXT_WINDOW = 2048
"""The length up to which all tokens of a text share one step. Beyond it, the step's window doubles as needed.

A request may allow far more tokens than it gets, and only the flash kernel skips the unused part of a window.
"""


class Session:
    """The rows of one key-value cache during one call of `generate`, each of up to `capacity` positions.

    With `is_adapted`, the rows are computed with the model's adapter switched on.
    """

    def __init__(
        self,
        model: NextScaleTransformer,
        workspace: Workspace,
        rows: int,
        capacity: int,
        is_adapted: bool = False,
    ) -> None:
        self.model, self.device = model, model.visual_head.weight.device
        self._workspace, self._capacity, self._is_adapted = workspace, capacity, is_adapted
        self._cache = workspace.reserve(model, is_adapted, rows, capacity)
        self._lengths, self._times = [0] * rows, [0] * rows
        self._documents: list[Sequence[Part]] = [()] * rows

    def clear(self, rows: Sequence[int]) -> None:
        """Empty some rows, so that they can read other documents."""
        for row in rows:
            self._lengths[row] = 0

    def read(self, documents: Mapping[int, Sequence[Part]]) -> dict[int, Tensor]:
        """Append to each row the part of its document that it lacks.

        Returns the last hidden state [E] of each row that has grown. A document that consists of the same
        objects in several rows is computed once.
        """
        config = self.model.config
        buckets: dict[int, dict[tuple[int, ...], list[int]]] = {}
        for row, parts in documents.items():
            if position_count(parts, config.context_mode):
                self._documents[row] = with_begin(parts, config)
            else:  # As in training, an image without a prompt follows the beginning-of-text token.
                self._documents[row] = (
                    () if config.begin_id is None else (TextPart([config.begin_id], False),)
                )
            self._times[row] = sum(map(duration, self._documents[row]))
            if missing := self._count_missing(row):
                sharing = buckets.setdefault((max(missing, _SHORT) - 1).bit_length(), {})
                sharing.setdefault((self._lengths[row], *map(id, parts)), []).append(row)
        last: dict[int, Tensor] = {}
        for groups in (list(sharing.values()) for sharing in buckets.values()):
            longest = max(self._count_missing(group[0]) for group in groups)
            count = longest if longest == 1 else _round_up(longest)
            for chunk in row_chunks(len(groups), count):
                hidden_BE = self._read_rows([group[0] for group in groups[chunk]], count)
                for (row, *others), hidden_E in zip(groups[chunk], hidden_BE, strict=True):
                    last |= dict.fromkeys([row, *others], hidden_E)
                    self._copy_row(row, others)
        return last

    def _count_missing(self, row: int) -> int:
        return position_count(self._documents[row], self.model.config.context_mode) - self._lengths[row]

    def _read_rows(self, rows: Sequence[int], count: int) -> Tensor:
        """Append the rows' missing positions, padded to `count`, and return the last hidden states [B, E]."""
        model = self.model
        batch, places, ends = pack([self._documents[row] for row in rows], model.config), [], []
        state_2B = torch.tensor([rows, [self._lengths[row] for row in rows]])
        for row, (start, stop) in zip(rows, batch.spans, strict=True):
            step_T = batch.step_T[start:stop].numpy()
            order_T = step_T.argsort(kind="stable")
            # Padding repeats the last position, and so has its hidden state.
            new_Q = order_T[np.minimum(self._lengths[row] + np.arange(count), len(order_T) - 1)]
            places.append(start + new_Q)
            ends.append(step_T[order_T].searchsorted(step_T[new_Q], side="right"))
            self._lengths[row] = len(order_T)
        places_BQ, ends_BQ = torch.from_numpy(np.stack(places)), torch.from_numpy(np.stack(ends))
        window = round_up_to_window(max(self._lengths[row] for row in rows))
        places_BQ, tokens_BQ, *where = copy_together(
            [places_BQ, batch.tokens_T[places_BQ], batch.positions_T3[places_BQ], *state_2B, ends_BQ],
            self.device,
        )
        inputs_BQE = (
            model.embed(batch.to(self.device))[places_BQ]
            if batch.images
            else model.model.embed_tokens(tokens_BQ)
        )

        def step(*inputs: Tensor) -> tuple[Tensor]:
            with adapted(model) if self._is_adapted else nullcontext():
                return (steps.read_positions(model, self._cache, window, *inputs)[:, -1].clone(),)

        name = "read", window, self._is_adapted
        return self._workspace.run(model, name, places_BQ.numel(), step, inputs_BQE, *where)[0]

    def _copy_row(self, row: int, others: Sequence[int]) -> None:
        if others:
            self._cache.copy_row(row, copy_to_device(torch.tensor(others), self.device), self._lengths[row])
        for other in others:
            self._lengths[other] = self._lengths[row]

    def sample_tokens(
        self,
        texts: Mapping[int, Sequence[int]],
        is_full: Sequence[bool],
        uniforms_KB: Tensor,
        text: TextSampling,
    ) -> Tensor:
        """Continue the text that follows each row's document by K tokens [K, B], without waiting for them.

        A row must have been continued with all but the last token of its text. The text does not count as
        part of the row, so a later `read` appends it again, up to where it really ended.
        """
        state = [
            (row, self._lengths[row] + len(ids) - 1, self._times[row] + len(ids) - 1, full)
            for (row, ids), full in zip(texts.items(), is_full, strict=True)
        ]
        state_K4B = np.array(state).T + np.arange(len(uniforms_KB))[:, None, None] * [[0], [1], [1], [0]]
        on_cpu = torch.tensor([ids[-1] for ids in texts.values()]), torch.from_numpy(state_K4B), uniforms_KB
        tokens_B, *by_step = copy_together(on_cpu, self.device)
        longest = max(int(state_K4B[-1, 1].max()) + 1, _TEXT_WINDOW)
        window, tokens = min(round_up_to_window(self._capacity), 1 << (longest - 1).bit_length()), []
        step = partial(steps.sample_token, self.model, self._cache, window, text)
        for inputs in zip(*by_step, strict=True):
            (tokens_B,) = self._workspace.run(self.model, (text, window), len(texts), step, tokens_B, *inputs)
            tokens.append(tokens_B)
        return torch.stack(tokens)

    def choose_window(self, rows: Sequence[int], count: int) -> int:
        """Return the window that the rows need after `count` more positions."""
        return round_up_to_window(max(self._lengths[row] for row in rows) + count)

    def sample_scale(
        self,
        plan: steps.ScalePlan,
        rows: Sequence[int],
        codes_BN: Tensor,
        sources: Sequence[ImagePart],
        uniforms_BL: Tensor,
        constrain: Callable[[Tensor], Tensor] | None,
        unadapted: Session | None,
    ) -> Sequence[Tensor]:
        """Append a scale to the rows, and return the results of `steps.sample_scale` without waiting.

        Args:
            rows: the documents' rows, branch after branch. Each must have read all that precedes the image.
            sources: each document's previous image, if `plan` has a source.
            unadapted: a session whose rows hold the same documents, and get the scale too.
        """
        model, layout = self.model, (plan.schedule, plan.scale, plan.source)
        if layout not in self._workspace.tables:
            self._workspace.tables[layout] = steps.build_scale_tables(model.config, *layout, self.device)
        tables, documents = self._workspace.tables[layout], [self._documents[row] for row in rows]
        has_source = [any(isinstance(part, ImagePart) for part in parts) for parts in documents]
        source_BM = np.array([source.inputs for source in sources], np.int64).reshape(len(codes_BN), -1)
        state_4R = [
            rows,
            *([known[row] for row in rows] for known in (self._lengths, self._times)),
            has_source,
        ]
        texts_RT = _pad_texts(documents if "prompt" in model.config.extra_inputs else [()] * len(rows))
        on_cpu = torch.from_numpy(source_BM), torch.tensor(state_4R), texts_RT, uniforms_BL
        step = partial(
            steps.sample_scale,
            model,
            self._cache,
            unadapted._cache if unadapted else None,
            tables,
            plan,
            constrain,
        )
        name = None if constrain else (plan, unadapted is None)
        positions = len(rows) * uniforms_BL.shape[1] // len(tables.passes)
        results = self._workspace.run(
            model, name, positions, step, codes_BN, *copy_together(on_cpu, self.device)
        )
        for session in filter(None, (self, unadapted)):
            for row in rows:
                session._lengths[row] += uniforms_BL.shape[1]
        return results


def _pad_texts(documents: Sequence[Sequence[Part]]) -> Tensor:
    """Return the text ids [R, T] of documents, padded with -1."""
    texts = [[one for part in parts if isinstance(part, TextPart) for one in part.ids] for parts in documents]
    padded_RT = np.full((len(texts), _round_up(max(map(len, texts)))), -1)
    for padded_T, ids in zip(padded_RT, texts, strict=True):
        padded_T[: len(ids)] = ids
    return torch.from_numpy(padded_RT)


def _round_up(length: int) -> int:
    return length + -length % _PADDED_TO
