"""Recognise a published tokenizer by the names of its tensors."""

from __future__ import annotations

from collections.abc import Mapping

from torch import Tensor

from nextscale.model.tokenizer import tokenflow, var_import
from nextscale.model.tokenizer.conversion import Converted


def convert(state: Mapping[str, Tensor]) -> Converted:
    """Detect whether a state dict is from TokenFlow, VAR or Switti, and convert it to our tokenizer.

    The tensors may be on any device, including `meta`.

    Raises:
        ValueError: the format is none of these, or tensors are missing, unknown or of the wrong shape.
    """
    if any(name.startswith(var_import.RESIDUAL) for name in state):
        return var_import.convert(state)
    if any("vqkd" in name for name in state):
        return tokenflow.convert(state)
    found = ", ".join(sorted({name.partition(".")[0] for name in state})[:5]) or "none"
    raise ValueError(f"not a TokenFlow tokenizer, nor one of VAR or Switti; its modules: {found}")
