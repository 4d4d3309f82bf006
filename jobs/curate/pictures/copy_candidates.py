"""Propose the images of which an image may be an altered copy, by a cheap embedding of the thumbnails.

The embedding needs no neural network. It joins two histograms: one of the colours, and one of the directions
of the edges in 3x3 regions, which tells greyscale photos apart. Both leave out plain margins and give most
weight to the middle of the image, so a crop or a frame changes them little. Mirroring only reorders the bins.

Shapes: H W pixels, P cells of a 32x32 grid, B bins, N images, M queries, D width of an embedding. An axis of
length 2 has the query as it is, and the query mirrored.
"""

from __future__ import annotations

from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

from nextscale.jobs.curate.pictures.neighbour_index import LENGTH, Metric

Pixels = npt.NDArray[np.uint8]
Singles = npt.NDArray[np.float32]

MAX_CANDIDATES = 3
"""The most candidates that are proposed for an image, which bounds the time spent on similar images."""

MAX_DISTANCE = 0.1
"""The largest cosine distance of a candidate."""

_NEIGHBOURS, _STANDS_OUT, _ALWAYS_NEAR = 8, 0.6, 0.003
"""A candidate's distance must be below `_STANDS_OUT` times that of the query's eighth nearest neighbour.

This ratio test (Lowe, 2004) spares most images any alignment. If no image passes it, the nearest image is
still proposed if it is within `_ALWAYS_NEAR`.
"""

_SIDE, _LEVELS, _TINTS, _REGIONS, _DIRECTIONS = 32, 6, 7, 3, 8
_COLOUR_BINS = _LEVELS * _TINTS**2
WIDTH = _COLOUR_BINS + _REGIONS**2 * _DIRECTIONS

_EDGE_WEIGHT = 0.4
"""The fraction of the cosine that the edges contribute. The colours contribute the rest."""

_PLAIN_TOLERANCE, _PLAIN_FRACTION = 8, 0.6
"""A row is plain if this fraction of it is within this many levels of its median. The rest may be text."""


def _spread_over_bins(values_P: Singles, bins: int) -> Singles:
    """Split each value from 0 to 1 between its two nearest bins, and return the weights as [P, B]."""
    distances_PB = np.abs(values_P.clip(0, 1)[:, None] * (bins - 1) - np.arange(bins, dtype=np.float32))
    return np.asarray(np.maximum(0, 1 - distances_PB), np.float32)


def _combine_bins(first_PB: Singles, second_PB: Singles) -> Singles:
    """Return the weights of all combinations of two sets of bins, as [P, B]."""
    return (first_PB[:, :, None] * second_PB[:, None]).reshape(len(first_PB), -1)


_Y, _X = (axis.ravel().astype(np.float32) for axis in np.mgrid[0 : 1 : _SIDE * 1j, 0 : 1 : _SIDE * 1j])
_CENTRALITY_P1 = (_X * (1 - _X) * _Y * (1 - _Y))[:, None]
_REGIONS_PB = _combine_bins(_spread_over_bins(_Y, _REGIONS), _spread_over_bins(_X, _REGIONS))
_ANGLES_B = np.linspace(0, 2 * np.pi, _DIRECTIONS, endpoint=False, dtype=np.float32)
_MIRRORED_DIRECTIONS_B = (_DIRECTIONS // 2 - np.arange(_DIRECTIONS)) % _DIRECTIONS
_MIRRORED_EDGES_B = (
    np.arange(_COLOUR_BINS, WIDTH).reshape(_REGIONS, _REGIONS, -1)[:, ::-1, _MIRRORED_DIRECTIONS_B].ravel()
)
"""The bins of an embedding that hold the edges of the mirror image, in order."""


def embed_thumbnail(pixels_HW3: Pixels) -> Singles:
    """Compute the embedding [D] of an RGB thumbnail. Its values are integers from 0 to 2,048."""
    grey_HW = cv2.cvtColor(pixels_HW3, cv2.COLOR_RGB2GRAY).astype(np.int16)
    content_HW3 = pixels_HW3[_find_content_rows(grey_HW), _find_content_rows(grey_HW.T)]
    small_HW3 = cv2.resize(content_HW3, (_SIDE, _SIDE), interpolation=cv2.INTER_AREA)
    cells_HW3 = cv2.cvtColor(small_HW3, cv2.COLOR_RGB2YCrCb).astype(np.float32) / 255
    luminance_P, *chroma = cells_HW3.reshape(-1, 3).T
    # Photos use only the middle of each chroma channel's range.
    tints_PB = _combine_bins(*(_spread_over_bins(1.6 * chroma_P - 0.3, _TINTS) for chroma_P in chroma))
    colours_B = (_spread_over_bins(luminance_P, _LEVELS) * _CENTRALITY_P1).T @ tints_PB
    down_P1, across_P1 = (slope_HW.reshape(-1, 1) for slope_HW in np.gradient(cells_HW3[..., 0]))
    slopes_PB = np.maximum(0, across_P1 * np.cos(_ANGLES_B) + down_P1 * np.sin(_ANGLES_B))
    edges_B = _REGIONS_PB.T @ (slopes_PB * _CENTRALITY_P1)
    parts = ((colours_B, 1 - _EDGE_WEIGHT), (edges_B, _EDGE_WEIGHT))
    fractions_D = np.concatenate([weight * part.ravel() / max(part.sum(), 1e-9) for part, weight in parts])
    # The square root keeps a large area of one colour from outweighing the rest (the Hellinger kernel).
    return np.asarray(np.rint(LENGTH * np.sqrt(fractions_D)), np.float32)


def _find_content_rows(grey_HW: npt.NDArray[np.int16]) -> slice:
    """Return the rows between an image's plain top and bottom margins. At least half of the rows remain."""
    height, width = grey_HW.shape
    middle_HW = grey_HW[:, width // 5 : width - width // 5]
    medians_H1 = np.sort(middle_HW, axis=1)[:, middle_HW.shape[1] // 2, None]
    busy = np.flatnonzero((np.abs(middle_HW - medians_H1) <= _PLAIN_TOLERANCE).mean(1) < _PLAIN_FRACTION)
    if not len(busy):
        return slice(None)
    return slice(min(busy[0], height // 4), max(busy[-1] + 1, height - height // 4))


def compute_distances(queries_MD: Singles, others_ND: Singles) -> Singles:
    """Return the cosine distances [M, 2, N] from each query, as it is and mirrored, to other embeddings."""
    colours_MN, *edges = _multiply(queries_MD, others_ND)
    return np.asarray(1 - (np.stack(edges, axis=1) + colours_MN[:, None]) / LENGTH**2, np.float32)


def _multiply(queries_MD: Any, others_ND: Any) -> tuple[Any, Any, Any]:
    """Return the dot products [M, N] of the colours, of the edges, and of the queries' mirrored edges.

    The embeddings may be arrays or tensors. They are small integers, so the products are exact.
    """
    edges_BN = others_ND[:, _COLOUR_BINS:].T
    colours_MN = queries_MD[:, :_COLOUR_BINS] @ others_ND[:, :_COLOUR_BINS].T
    return colours_MN, queries_MD[:, _COLOUR_BINS:] @ edges_BN, queries_MD[:, _MIRRORED_EDGES_B] @ edges_BN


def _compare_either_way(queries_MD: Any, others_ND: Any) -> Any:
    colours_MN, edges_MN, mirrored_MN = _multiply(queries_MD, others_ND)
    return colours_MN + edges_MN.clip(min=mirrored_MN)


def _average_with_mirror(embeddings_ND: Singles) -> Singles:
    colours_NB, edges_NB = np.split(embeddings_ND, [_COLOUR_BINS], axis=1)
    return np.hstack([colours_NB, (edges_NB + embeddings_ND[:, _MIRRORED_EDGES_B]) / 2])


METRIC = Metric(_compare_either_way, _average_with_mirror)
"""The similarity for the index, which puts an image and its mirror image into the same cell."""


def has_candidates(distances_MN: Singles) -> npt.NDArray[np.bool_]:
    """Return whether `propose_candidates` proposes any image [M], given each query's sorted distances."""
    limits_M = (_STANDS_OUT * distances_MN[:, _NEIGHBOURS - 1]).clip(_ALWAYS_NEAR, MAX_DISTANCE)
    return np.asarray(distances_MN[:, 0] <= limits_M)


def propose_candidates(distances_2N: Singles) -> list[tuple[int, bool]]:
    """Choose the few images that are much nearer to a query than its other neighbours are.

    The result is as in `list_nearest`.
    """
    limit = MAX_DISTANCE
    if distances_2N.shape[1] >= _NEIGHBOURS:
        usual = np.partition(distances_2N.min(axis=0), _NEIGHBOURS - 1)[_NEIGHBOURS - 1]
        limit = min(limit, _STANDS_OUT * float(usual))
    return list_nearest(distances_2N, limit, MAX_CANDIDATES) or list_nearest(distances_2N, _ALWAYS_NEAR, 1)


def list_nearest(distances_2N: Singles, limit: float, count: int) -> list[tuple[int, bool]]:
    """List at most `count` images within the distance `limit` of a query, the nearest first.

    Each item is the image's index, and whether the query has to be mirrored to be that near.
    """
    mirrored, indices = np.nonzero(distances_2N <= limit)
    nearest = np.argsort(distances_2N[mirrored, indices], kind="stable")[:count]
    return [(int(indices[one]), bool(mirrored[one])) for one in nearest]
