"""Convert between the id of a long text and the ids that its pieces have in packs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.infra.families import TEXT_ONLY

_STRIDE = np.uint64(0x9E3779B97F4A7C15)


def shift_ids(sample_ids: npt.NDArray[np.uint64], pieces: npt.NDArray[Any]) -> npt.NDArray[np.uint64]:
    """Return the ids of the pieces with these numbers. The number 0 keeps an id, and -n undoes n."""
    return sample_ids + pieces.astype(np.int64).view(np.uint64) * _STRIDE


def get_curated_id(row: Mapping[str, Any]) -> int:
    """Return the sample id of the curated document behind a row of a pack.

    A whole text has one origin. A piece of a long text has an id of its own, and the text's id before that
    origin. Every other document has the id that curation gave it.
    """
    origins = row.get("origins") or []
    return int(origins[0] if row["family"] in TEXT_ONLY and len(origins) > 1 else row["sample_id"])
