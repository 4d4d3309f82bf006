"""Switch on the fast paths that only a GPU can run, and that no real GPU has run yet.

`docs/results/gpu.md` lists them. A path loses this switch once `make gpu-test` has passed with it on a GPU.
"""

from __future__ import annotations

import os

VARIABLE = "NEXTSCALE_EXPERIMENTAL_GPU"


def uses_experimental_gpu() -> bool:
    """Return whether the user has asked for the experimental paths, by setting `VARIABLE` to 1."""
    return os.environ.get(VARIABLE) == "1"
