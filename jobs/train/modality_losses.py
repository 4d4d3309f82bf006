"""The loss of image tokens and that of text tokens, which the paper's Figures 8 and 9 show."""

from __future__ import annotations

from collections.abc import Mapping


def by_modality(row: Mapping[str, float | None]) -> dict[str, float]:
    """Nats per token of `image` and of `text` in a step's measurements, without one that has no tokens."""
    known = {name: value for name, value in row.items() if value is not None}
    scales = [name.removeprefix("loss/") for name in known if name.startswith("loss/scale_")]
    found = {}
    if tokens := sum(known[f"tokens/{scale}"] for scale in scales):
        found["image"] = sum(known[f"loss/{scale}"] * known[f"tokens/{scale}"] for scale in scales) / tokens
    if "loss/text" in known:
        found["text"] = known["loss/text"]
    return found
