"""Split a step's loss into the image loss and the text loss, as shown in the paper's Figures 8 and 9."""

from __future__ import annotations

from collections.abc import Mapping


def by_modality(row: Mapping[str, float | None]) -> dict[str, float]:
    """Return the mean `image` loss and `text` loss, in nats per token, from a step's metrics.

    A modality without tokens in the step is omitted.
    """
    known = {name: value for name, value in row.items() if value is not None}
    scales = [name.removeprefix("loss/") for name in known if name.startswith("loss/scale_")]
    found = {}
    if tokens := sum(known[f"tokens/{scale}"] for scale in scales):
        found["image"] = sum(known[f"loss/{scale}"] * known[f"tokens/{scale}"] for scale in scales) / tokens
    if "loss/text" in known:
        found["text"] = known["loss/text"]
    return found
