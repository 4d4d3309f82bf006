"""Find the directions in which embeddings vary most, with the same result on every machine.

LAPACK's eigenvectors depend on the CPU and the number of threads, so this module runs a subspace iteration
instead. It rounds every operand to an integer, and their sums of products are exact in double precision.

Shapes: N embeddings, D their width, A axes.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

Doubles = npt.NDArray[np.float64]

_SCALE = 1 << 20
_ITERATIONS = 3


def find_principal_axes(integers_ND: npt.NDArray[Any], count: int) -> Doubles:
    """Return orthonormal axes [A, D] that span about the first `count` principal components.

    If the embeddings vary in fewer directions, the remaining axes are arbitrary or zero.
    """
    centred_ND = integers_ND - np.rint(integers_ND.mean(axis=0, dtype=np.float64))
    covariance_DD = _rescale(centred_ND.T @ centred_ND)
    axes_AD = covariance_DD[np.argsort(-covariance_DD.diagonal(), kind="stable")[:count]]
    for _ in range(_ITERATIONS):
        axes_AD = _orthogonalise(axes_AD @ covariance_DD)
    return axes_AD / _SCALE


def _orthogonalise(vectors_AD: Doubles) -> Doubles:
    """Run Gram-Schmidt, and return axes of length `_SCALE`. A vector that adds no direction becomes zero."""
    axes_AD = np.zeros_like(vectors_AD)
    for number, rest_D in enumerate(vectors_AD):
        # The second pass removes the rounding errors of the first.
        for _ in range(2):
            rest_D = _normalise(rest_D)
            rest_D -= np.rint(np.rint(axes_AD @ rest_D / _SCALE) @ axes_AD / _SCALE)
        if rest_D @ rest_D > _SCALE**2 / 4:
            axes_AD[number] = _normalise(rest_D)
    return axes_AD


def _normalise(vector_D: Doubles) -> Doubles:
    vector_D = _rescale(vector_D)  # Its squared length would otherwise be too large to be exact.
    return np.asarray(np.rint(vector_D * (_SCALE / max(np.sqrt(vector_D @ vector_D), 1))))


def _rescale(values: Doubles) -> Doubles:
    """Scale integers so that the largest magnitude is `_SCALE`, and round them."""
    return np.asarray(np.rint(values * (_SCALE / max(np.abs(values).max(), 1))))
