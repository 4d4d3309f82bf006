"""Choose which records to keep when a group has more records than its quota.

Records are ranked by their *lot*, a hash of the seed and the sample id. The choice therefore depends neither
on the order of the records nor on the number of workers.
"""

from __future__ import annotations

import hashlib
import math
from collections import Counter
from collections.abc import Mapping, Sequence


def lot(*name: object) -> bytes:
    """Hash the arguments, such as a seed and a sample id, to eight reproducible pseudo-random bytes."""
    return hashlib.blake2b("/".join(map(str, name)).encode(), digest_size=8).digest()


def fraction(*name: object) -> float:
    """Hash the arguments to a reproducible pseudo-random number in [0, 1)."""
    return int.from_bytes(lot(*name), "little") / 2**64


def by_lot(ids: Sequence[int], *draw: object) -> list[int]:
    """Return the indices of the samples in a reproducible random order, by sorting hashes of their ids.

    `draw` is the seed, followed by any values that distinguish this shuffle from other shuffles.
    """
    return sorted(range(len(ids)), key=lambda row: (lot(*draw, ids[row]), ids[row]))


def choose(
    ids: Sequence[int],
    groups: Sequence[str],
    quotas: Mapping[str, int],
    *draw: object,
    sizes: Sequence[int] | None = None,
) -> list[bool]:
    """Select samples in a reproducible random order until each group's quota is used up.

    The first sample that would exceed a quota is rejected, and so is the rest of its group. Small samples
    therefore have no better chance than large samples.

    Args:
        ids: the sample ids.
        groups: the group of each sample. A group without a quota keeps nothing.
        quotas: the quota of each group, in samples or in the unit of `sizes`.
        draw: the seed and other values that determine the order; see `by_lot`.
        sizes: the amount of quota that each sample uses. The default is 1.

    Returns:
        Whether each sample was selected.
    """
    taken: Counter[str] = Counter()
    full: set[str] = set()
    chosen = [False] * len(ids)
    for row in by_lot(ids, *draw):
        group, size = groups[row], sizes[row] if sizes else 1
        if group in full or taken[group] + size > quotas.get(group, 0):
            full.add(group)
            continue
        taken[group] += size
        chosen[row] = True
    return chosen


def share_out(total: int, weights: Mapping[str, float]) -> dict[str, int]:
    """Split `total` into integer quotas in proportion to the weights, with the largest remainder method."""
    whole = sum(weights.values())
    ideal = {group: total * weight / whole for group, weight in weights.items()}
    quotas = {group: math.floor(share) for group, share in ideal.items()}
    by_remainder = sorted(ideal, key=lambda group: (quotas[group] - ideal[group], group))
    for group in by_remainder[: total - sum(quotas.values())]:
        quotas[group] += 1
    return quotas
