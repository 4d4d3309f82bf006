"""Define the three steps of generation as functions of tensors: read, sample a token, and sample a scale.

No step waits for the device or copies from the CPU, and none of its shapes depends on a position. Each can
therefore be replayed as a CUDA graph, and `torch.compile` captures it whole. Random numbers are inputs, so a
seed gives the same sample on any device, up to rounding. `session.py` prepares the inputs.

Shapes: B documents, X branches of guidance, R = X * B rows, Q new positions of a row, L cells of a scale in
the order of their passes, P cells of a pass, N codes so far, M codes of a source image, T text ids of a row,
V codes, W ids allowed in text, E hidden width.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_together
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.chunks import position_chunks, row_chunks
from nextscale.model.transformer.generation.kv_cache import KeyValueCache
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling, pick
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.adapter import adapted
from nextscale.model.transformer.network.cell_tables import CellTables, ImageLayout, build_cell_tables
from nextscale.model.transformer.network.visual import tabulate_labels
from nextscale.model.transformer.sequence.passes import list_pass_cells
from nextscale.model.transformer.sequence.positions import grid_positions, rotations

NOT_FINITE = -1
"""The token that a text step returns if its logits are not finite."""


def read_positions(
    model: NextScaleTransformer,
    cache: KeyValueCache,
    window: int,
    inputs_BQE: Tensor,
    positions_BQ3: Tensor,
    rows_B: Tensor,
    starts_B: Tensor,
    ends_BQ: Tensor | None = None,
) -> Tensor:
    """Run new inputs through the decoder and cache them, and return their hidden states [B, Q, E].

    `KeyValueCache.extend` describes the arguments.
    """
    hidden = []
    for chunk in row_chunks(*inputs_BQE.shape[:2]):
        ends = None if ends_BQ is None else ends_BQ[chunk]
        attend = cache.extend(rows_B[chunk], starts_B[chunk], inputs_BQE.shape[1], window, ends)
        rotation = rotations(positions_BQ3[chunk].flatten(0, 1), model.config, cache.frequencies)
        hidden.append(model.model(inputs_BQE[chunk].flatten(0, 1), rotation, attend))
    return _join(hidden, 0).view(inputs_BQE.shape)


def pick_token(
    model: NextScaleTransformer, text: TextSampling, hidden_BE: Tensor, is_full_B: Tensor, uniforms_B: Tensor
) -> Tensor:
    """Sample the text token or `<boi>` that follows each hidden state. A full document gets no `<boi>`."""
    logits_BW = model.text_logits(hidden_BE).float()
    is_finite_B = logits_BW.sum(1).isfinite()
    logits_BW[:, -1].masked_fill_(is_full_B > 0, -torch.inf)
    if text.ids is not None:
        logits_BW[:, text.ids : -1].fill_(-torch.inf)
    return pick(logits_BW, uniforms_B, text.temperature, text.top_k, text.top_p).where(
        is_finite_B, NOT_FINITE
    )


def sample_token(
    model: NextScaleTransformer,
    cache: KeyValueCache,
    window: int,
    text: TextSampling,
    tokens_B: Tensor,
    state_4B: Tensor,
    uniforms_B: Tensor,
) -> tuple[Tensor]:
    """Append a text token to each row, and sample the next one.

    `state_4B` holds each document's row, that row's length, its RoPE position, and whether it has all its
    images. A document whose text has ended is continued with an arbitrary token, and the caller ignores that.
    """
    rows_B, starts_B, times_B, is_full_B = state_4B.unbind()
    inputs_B1E = model.model.embed_tokens(tokens_B.clamp(0, model.config.text_vocabulary - 1)[:, None])
    hidden_B1E = read_positions(
        model, cache, window, inputs_B1E, times_B[:, None, None].expand(-1, 1, 3), rows_B, starts_B
    )
    return (pick_token(model, text, hidden_B1E[:, 0], is_full_B, uniforms_B),)


class ScaleTables(NamedTuple):
    """The constants of one scale of a schedule, on the model's device."""

    cells: CellTables
    passes: tuple[slice, ...]
    """The part of the axis L that belongs to each pass."""
    label_1: Tensor
    count_1E: Tensor
    order_L: Tensor
    """The row-major index of each cell."""
    ends_L: Tensor
    """The number of the scale's cells that each cell attends to."""
    positions_L3: Tensor
    """The RoPE positions in an image whose `<boi>` is at position 0."""
    shift_3: Tensor
    """The amount by which the position of `<boi>` shifts each axis of `positions_L3`."""


def build_scale_tables(
    config: TransformerConfig,
    schedule: ScaleSchedule,
    scale: int,
    source: ScaleSchedule | None,
    device: torch.device,
) -> ScaleTables:
    """Build the constants of a scale. `source` is the previous image's schedule, if the model reads it."""
    grid = schedule.grids[scale - 1]
    passes = list_pass_cells(grid, config.passes)
    order_L, counts = torch.from_numpy(np.concatenate(passes)), list(map(len, passes))
    cells = build_cell_tables(
        [(ImageLayout(schedule, "shifted", range(max(2, scale), scale + 1), source), 1)], config
    )
    positions_L3, shift_3 = torch.zeros(1, 3), torch.ones(3)  # Scale 1 is predicted at `<boi>` itself.
    if scale > 1:
        by_cell = ("windows_PZ", "earlier_PZ", "constants_P")
        cells = cells._replace(**{name: getattr(cells, name)[order_L] for name in by_cell})
        at_0, at_1 = (torch.from_numpy(grid_positions(*grid, scale, boi, config)) for boi in (0, 1))
        positions_L3, shift_3 = at_0[order_L], (at_1 - at_0)[0].round()
    label = tabulate_labels([(scale, len(schedule.grids))], config.hidden)
    ends_L = torch.from_numpy(np.repeat(np.cumsum(counts), counts))
    copied = copy_together([*cells, *label, order_L, ends_L, positions_L3, shift_3], device)
    slices = tuple(slice(*ends) for ends in pairwise(accumulate(counts, initial=0)))
    return ScaleTables(CellTables(*copied[: len(cells)]), slices, *copied[len(cells) :])


@dataclass(frozen=True)
class ScalePlan:
    """Everything that the step of a scale depends on, apart from its tensors."""

    schedule: ScaleSchedule
    scale: int
    source: ScaleSchedule | None
    weights: tuple[float, ...]
    """The weight of each branch of guidance."""
    temperature: float
    sampling: SamplingOptions
    is_scored: bool
    """Whether the codes' log-probabilities are wanted."""
    window: int
    is_adapted: bool = False
    """Whether the scale is sampled with the model's adapter switched on."""


def sample_scale(
    model: NextScaleTransformer,
    cache: KeyValueCache,
    unadapted: KeyValueCache | None,
    tables: ScaleTables,
    plan: ScalePlan,
    constrain: Callable[[Tensor], Tensor] | None,
    codes_BN: Tensor,
    source_BM: Tensor,
    state_4R: Tensor,
    texts_RT: Tensor,
    uniforms_BL: Tensor,
) -> tuple[Tensor, Tensor, Tensor]:
    """Sample the next scale of some images with guidance, one pass after another.

    Args:
        unadapted: a second cache, to which the sampled scale is appended with the adapter switched off.
        constrain: a function that maps the scale's sampled codes [B, L] to the codes to use. It may wait.
        state_4R: each row's number, its length, the RoPE position of its `<boi>`, and whether it sees the
            source image. The rows of a branch are adjacent.
        texts_RT: the text ids that each row has read, padded with -1.

    Returns:
        The codes so far with this scale's, the log-probabilities [B, L] of this scale's codes in row-major
        order (0 unless scored), and a number that is finite if all logits were.
    """
    (documents, known), length = codes_BN.shape, len(tables.order_L)
    rows_R, starts_R, times_R, has_source_R = state_4R.unbind()
    all_BN = torch.cat(
        [codes_BN, codes_BN.new_zeros(documents, plan.schedule.tokens - known), source_BM], dim=1
    )
    own_BL, scores_BL = all_BN[:, known : known + length], torch.zeros_like(uniforms_BL)
    drawn_BL = torch.zeros_like(own_BL) if constrain else own_BL
    embed_pass = _embed_scale(model, tables, plan, all_BN, has_source_R.view(-1, documents), texts_RT)
    positions_RL3 = torch.addcmul(tables.positions_L3, times_R[:, None, None].float(), tables.shift_3)
    inputs, sums = [], []
    with adapted(model) if plan.is_adapted else nullcontext():
        for cells in tables.passes:
            inputs.append(embed_pass(cells))
            hidden_RPE = read_positions(
                model, cache, plan.window, inputs[-1], positions_RL3[:, cells], rows_R, starts_R + cells.start
            )
            places_P = tables.order_L[cells]
            codes_BP, logits_BPV, total = _draw_codes(model, plan, hidden_RPE, uniforms_BL[:, places_P])
            drawn_BL[:, places_P] = codes_BP
            sums += total
            if constrain:
                codes_BP = own_BL.copy_(constrain(drawn_BL))[:, places_P]
            if logits_BPV is not None:  # Greedy decoding is top-1 sampling at a temperature of 1.
                all_BPV = (logits_BPV / (plan.temperature or 1.0)).log_softmax(-1)
                scores_BL[:, places_P] = all_BPV.gather(-1, codes_BP[..., None])[..., 0]
    if unadapted:
        ends_RL = starts_R[:, None] + tables.ends_L if len(inputs) > 1 else None
        read_positions(
            model, unadapted, plan.window, _join(inputs, 1), positions_RL3, rows_R, starts_R, ends_RL
        )
    return all_BN[:, : known + length], scores_BL, torch.stack(sums).sum()


def _embed_scale(
    model: NextScaleTransformer,
    tables: ScaleTables,
    plan: ScalePlan,
    codes_BN: Tensor,
    has_source_XB: Tensor,
    texts_RT: Tensor,
) -> Callable[[slice], Tensor]:
    """Embed what the coarser scales give a scale, and return a function that gives a pass's inputs [R, P, E].

    The function reads `codes_BN` again, to which the codes of the earlier passes must have been written.
    """
    visual, known = model.visual, None
    if plan.scale == 1:
        inputs = visual.markers.weight[:1]
    else:
        inputs, known = visual.embed_cells(
            tables.cells, visual.embed_codes(codes_BN), has_source_XB if plan.source else None
        )
    inputs = inputs + visual.embed_labels(tables.label_1, tables.count_1E)
    if visual.extra and "prompt" in visual.extra:
        is_text_RT1 = (texts_RT >= 0)[..., None]
        sums_RE = (model.model.embed_tokens(texts_RT.clamp(min=0)) * is_text_RT1).sum(1, dtype=torch.float32)
        means_RE = (sums_RE / is_text_RT1.sum(1).clamp(min=1)).to(inputs.dtype)
        inputs = inputs + visual.extra["prompt"](means_RE).view(*has_source_XB.shape, 1, -1)
    inputs_XBLE = inputs.expand(*has_source_XB.shape, len(tables.order_L), -1)

    def embed_pass(cells: slice) -> Tensor:
        inputs_XBPE = inputs_XBLE[:, :, cells]
        if visual.passes and known:
            rows_NBC = visual.embed_codes(
                codes_BN[:, : plan.schedule.starts[plan.scale - 1] + len(tables.order_L)]
            )
            inputs_XBPE = inputs_XBPE + visual.embed_passes(tables.cells, rows_NBC, known, cells)
        return inputs_XBPE.flatten(0, 1).contiguous()

    return embed_pass


def _draw_codes(
    model: NextScaleTransformer, plan: ScalePlan, hidden_RPE: Tensor, uniforms_BP: Tensor
) -> tuple[Tensor, Tensor | None, list[Tensor]]:
    """Apply guidance and the head to the states of a pass, and sample one code for each uniform number.

    Returns the codes [B, P], the logits [B, P, V] if the scale is scored, and the sum of each chunk's logits.
    Chunks limit the memory: with 32,768 codes, each copy of the last scale's logits at 1,024 pixels takes 0.5
    GiB.
    """
    (documents, length), sampling = uniforms_BP.shape, plan.sampling
    hidden_XBPE = torch.unflatten(hidden_RPE, 0, (-1, documents))
    codes, kept, sums = [], [], []
    for chunk in position_chunks(length, model.config.codebook_size * documents, hidden_RPE.device):
        # The head is linear, so guiding its inputs lets it run on one row for each document.
        mixed_BPE = hidden_XBPE[0, :, chunk].float() * plan.weights[0]
        for branch, weight in enumerate(plan.weights[1:], 1):
            mixed_BPE.add_(hidden_XBPE[branch, :, chunk], alpha=weight)
        logits_BPV = model.code_logits(mixed_BPE.to(hidden_RPE.dtype)).float()
        codes.append(
            pick(logits_BPV, uniforms_BP[:, chunk], plan.temperature, sampling.top_k, sampling.top_p)
        )
        sums.append(logits_BPV.sum())
        kept += [logits_BPV] * plan.is_scored
    return _join(codes, 1), _join(kept, 1) if kept else None, sums


def _join(chunks: list[Tensor], dim: int) -> Tensor:
    return chunks[0] if len(chunks) == 1 else torch.cat(chunks, dim)
