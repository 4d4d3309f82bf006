"""Compute metrics of generated images from their embeddings, on the CPU and in float64.

Shapes: N images, M other images, D width of an embedding, P prompts, K neighbours.
"""

from __future__ import annotations

from collections.abc import Iterator

import torch
from torch import Tensor
from torch.nn import functional

_PAIRS_AT_ONCE = 1 << 24
"""The maximum number of pairwise distances that are held in memory at once, which take 128 MB."""

_ROUNDING = 1e-5
"""The distance that rounding in an encoder may put between two copies of an image.

It is relative to the length of the embedding.
"""


def frechet_distance(first_ND: Tensor, second_MD: Tensor) -> float:
    """Return the squared Fréchet distance between Gaussians fitted to two sets (Heusel et al. 2017).

    The result is real and non-negative for any number of images, even fewer than D. However, it falls as the
    number of images grows, so only distances between sets of the same sizes are comparable.

    Raises:
        ValueError: a set has fewer than two images, or values that are not finite.
    """
    first_ND, second_MD = _validate_embeddings(first_ND, 2), _validate_embeddings(second_MD, 2)
    means = (first_ND.mean(0) - second_MD.mean(0)).square().sum()
    first, second = _covariance_root(first_ND), _covariance_root(second_MD)
    # tr sqrt(A'A B'B) is the sum of the singular values of AB', which avoids the root of a singular matrix.
    shared = torch.linalg.svdvals(first @ second.T).sum()
    return max(0.0, float(means + first.square().sum() + second.square().sum() - 2 * shared))


def precision_recall(generated_ND: Tensor, real_MD: Tensor, neighbours: int = 3) -> tuple[float, float]:
    """Return the k-nearest-neighbour precision and recall of generated images (Kynkäänniemi et al. 2019).

    Precision is the fraction of generated images inside the manifold of the real images, and recall is the
    reverse. An image is inside a set's manifold if it is no farther from some member than that member's
    `neighbours`-th nearest neighbour is.

    Raises:
        ValueError: a set has no more images than `neighbours`, or values that are not finite.
    """
    generated_ND, real_MD = (
        _validate_embeddings(generated_ND, neighbours + 1),
        _validate_embeddings(real_MD, neighbours + 1),
    )
    return _fraction_in_manifold(generated_ND, real_MD, neighbours), _fraction_in_manifold(
        real_MD, generated_ND, neighbours
    )


def nearest_neighbours(queries_ND: Tensor, others_MD: Tensor, count: int = 1) -> tuple[Tensor, Tensor]:
    """Find the `count` nearest rows of `others_MD` for each query, by Euclidean distance.

    Return the distances [N, K] and the row indices [N, K], nearest first.

    Raises:
        ValueError: there are no queries, too few others, or values that are not finite.
    """
    parts = _distances(_validate_embeddings(queries_ND, 1), _validate_embeddings(others_MD, count))
    found = [part.topk(count, largest=False) for part in parts]
    return torch.cat([one.values for one in found]), torch.cat([one.indices for one in found])


def prompt_agreement(
    images_ND: Tensor, prompts_PD: Tensor, own_N: Tensor, among: int | None = None
) -> tuple[Tensor, Tensor]:
    """Return each image's cosine with its own prompt [N], and whether it retrieves that prompt [N].

    An image retrieves its prompt if no other candidate prompt is more similar to it.

    Args:
        own_N: the row of each image's prompt. If that prompt ties with n - 1 others, the image counts as 1 /
            n. Texts tie if they differ only beyond the encoder's context length.
        among: the number of candidates, which are the image's own prompt and the following ones, wrapping
            around. The default is all prompts.

    Raises:
        ValueError: there are no images or no prompts, or values that are not finite.
    """
    images_ND, prompts_PD = (
        functional.normalize(_validate_embeddings(one, 1)) for one in (images_ND, prompts_PD)
    )
    count, at_once = len(prompts_PD), max(1, _PAIRS_AT_ONCE // len(prompts_PD))
    rows_NK = (own_N.cpu()[:, None] + torch.arange(min(among or count, count))) % count
    parts = zip(torch.split(images_ND, at_once), torch.split(rows_NK, at_once), strict=True)
    cosines_NK = torch.cat([(images @ prompts_PD.T).gather(1, rows) for images, rows in parts])
    best_NK = (cosines_NK >= cosines_NK.amax(1, keepdim=True) - 1e-9).double()
    return cosines_NK[:, 0], best_NK[:, 0] / best_NK.sum(1)


def find_copies(queries_ND: Tensor, others_MD: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Find each query's nearest neighbour in `others_MD`, and decide whether the query is a copy of it.

    Return the distance [N], the neighbour's row [N] and the decision [N]. A query is a copy if that distance
    is less than half of its mean distance to the next 50 neighbours (after Carlini et al. 2023). Unlike a
    fixed threshold, this adapts to how similar the other images are. With fewer than 500 others, only the
    nearest tenth are averaged, because more would reach into other classes.

    Raises:
        ValueError: there are no queries or no others, or values that are not finite.
    """
    count = min(50, max(2, len(others_MD) // 10))
    distances_NK, rows_NK = nearest_neighbours(queries_ND, others_MD, max(1, min(1 + count, len(others_MD))))
    nearest_N = distances_NK[:, 0]
    is_same_N = nearest_N <= _ROUNDING * queries_ND.cpu().double().norm(dim=1)
    return nearest_N, rows_NK[:, 0], is_same_N | (nearest_N < distances_NK[:, 1:].mean(1) / 2)


def _validate_embeddings(embeddings_ND: Tensor, least: int) -> Tensor:
    if len(embeddings_ND) < least:
        raise ValueError(f"at least {least} embeddings are needed, not {len(embeddings_ND)}")
    if not embeddings_ND.isfinite().all():
        raise ValueError("some embeddings are not finite")
    return embeddings_ND.detach().cpu().double()


def _covariance_root(embeddings_ND: Tensor) -> Tensor:
    """Return a matrix R of shape [min(N, D), D], such that R'R is the covariance of the embeddings."""
    centred_ND = (embeddings_ND - embeddings_ND.mean(0)) / (len(embeddings_ND) - 1) ** 0.5
    root: Tensor = torch.linalg.qr(centred_ND, mode="r").R
    return root


def _fraction_in_manifold(queries_ND: Tensor, others_MD: Tensor, neighbours: int) -> float:
    """Return the fraction of queries inside the k-nearest-neighbour manifold of the other set."""
    # Ask for one more neighbour, because each image's nearest neighbour is itself.
    radii_M = nearest_neighbours(others_MD, others_MD, neighbours + 1)[0][:, -1]
    # Allow for rounding, because the radius is 0 among copies.
    radii_M = radii_M + _ROUNDING * others_MD.norm(dim=1)
    inside_N = torch.cat([(part <= radii_M).any(1) for part in _distances(queries_ND, others_MD)])
    return float(inside_N.double().mean())


def _distances(queries_ND: Tensor, others_MD: Tensor) -> Iterator[Tensor]:
    for part in torch.split(queries_ND, max(1, _PAIRS_AT_ONCE // len(others_MD))):
        yield torch.cdist(part, others_MD)
