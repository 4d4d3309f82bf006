"""Build a codebook from the data's own cells, for images with few distinct cells, such as sprites.

As in VQGAN-LC (arXiv 2406.11837), codes are chosen among the features of the whole dataset. There are so many
codes that one is enough for each cell, which leaves nothing for the paper's residual scales to explain.

Shapes: B batch, H W pixels, M cells, V codebook rows, R rows of one round, P pixel width.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

import torch
from torch import Tensor

from nextscale.model.tokenizer.codebook import start_linear_path
from nextscale.model.tokenizer.quantizer import full_float32, nearest_codes, ranking_rows
from nextscale.model.tokenizer.tokenizer import ImageTokenizer

SCALES = 2
"""The number of scales of a tokenizer whose codes are sampled from the data's own features.

The two scales are the 1x1 grid with which every schedule starts, and the full grid.
"""

_MAX_FEATURE_VALUES = 2**28
"""The maximum number of feature values held in memory as candidates when codes are sampled from the data.

Images beyond this limit are ignored.
"""
_ROUNDS, _BLOCK = 128, 256


@torch.no_grad()
def fit_dictionary(tokenizer: ImageTokenizer, batches: Iterable[Tensor], generator: torch.Generator) -> None:
    """Initialise a tokenizer's linear path from the first batch, and sample its codes from all batches.

    Each batch holds images [B, 3, H, W], and each code is the feature of one of their cells. The first scale
    gets one fixed code. Otherwise the choice of that code would shift the residual of every cell, and a
    cell's code would depend on the rest of the image.

    Raises:
        ValueError: the tokenizer has no linear path.
    """
    rest = iter(batches)
    first_BCHW = next(rest)
    encoder, decoder = tokenizer.pixel_encoder, tokenizer.pixel_decoder
    start_linear_path(encoder, decoder, first_BCHW, SCALES)
    assert encoder.linear is not None
    assert encoder.linear.bias is not None
    assert decoder.linear is not None
    # Replace the weakest channel with a constant, which only the first scale's code contains.
    for weight in (encoder.linear.weight, encoder.linear.bias, decoder.linear.weight):
        weight[-1] = 0
    decoder.project.weight[:, -1] = 0
    cells: list[Tensor] = []
    values = 0
    for images_BCHW in chain([first_BCHW], rest):
        cells.append(encoder.linear(images_BCHW).permute(0, 2, 3, 1).flatten(0, 2))
        if (values := values + cells[-1].numel()) >= _MAX_FEATURE_VALUES:
            break
    cells_MP, codes_VP = torch.cat(cells), tokenizer.quantizer.pixel_VP
    del cells
    codes_VP[0] = 0
    codes_VP[0, -1] = encoder.linear.bias[-1] = 2 * cells_MP.norm(dim=1).max()
    with full_float32(cells_MP.device):
        codes_VP[1:] = _spread_sample(cells_MP, len(codes_VP) - 1, generator)
    tokenizer.code_use.zero_()


def _spread_sample(cells_MP: Tensor, count: int, generator: torch.Generator) -> Tensor:
    """Sample `count` well-spread cells with k-means++, choosing a batch of them in each round.

    A cell's probability is proportional to its squared distance from the nearest cell chosen so far.
    """
    chosen: list[Tensor] = []
    distances_M, new_M = torch.ones_like(cells_MP[:, 0]), torch.empty_like(cells_MP[:, 0])
    for places_R in torch.arange(count).tensor_split(min(count, _ROUNDS)):
        # Sample by dividing by exponential noise, because `multinomial` takes at most 2^24 weights.
        times_M = torch.empty(len(cells_MP)).exponential_(generator=generator).to(cells_MP.device)
        drawn_R = (distances_M / times_M).topk(min(len(places_R), len(cells_MP))).indices
        rows_RP = cells_MP[drawn_R[torch.arange(len(places_R)) % len(drawn_R)]]
        nearest_M, _ = nearest_codes(cells_MP, ranking_rows(rows_RP, torch.ones_like(rows_RP[0])))
        for block in (slice(first, first + _BLOCK) for first in range(0, len(cells_MP), _BLOCK)):
            new_M[block] = rows_RP[nearest_M[block]].sub_(cells_MP[block]).square_().sum(dim=1)
        distances_M = torch.minimum(distances_M, new_M) if chosen else new_M.clone()
        chosen.append(rows_RP)
    return torch.cat(chosen)
