"""The cosine similarity thresholds that `auto` stands for, which differ from encoder to encoder.

`bench/curation/encoder_thresholds.py` measures the thresholds. A stage that applies them records the
encoder's name in its manifest, so that later readers of the stage's limits get the same values.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from nextscale.infra.config.section import Section
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.pictures.settings import AUTO

ENCODER: Final = "encoder"
"""The manifest metadata key that records which image encoder computed the embeddings.

Its value is "own" for the project's own encoder, a pretrained encoder's `variant` (such as
`dinov2/384x12/14/518`), or "other".
"""

OWN: Final = "own"
OTHER: Final = "other"


@dataclass(frozen=True)
class Thresholds:
    """One encoder's thresholds on the cosine similarity of two image embeddings."""

    subject: float
    """The similarity at or above which two images show the same kind of subject."""
    copy: float
    """The similarity at or above which one image is a copy of the other."""
    is_measured: bool = False


_BY_VARIANT = {
    "siglip/768x12/16/224/32000": Thresholds(0.85, 0.96, is_measured=True),
    "dinov2/384x12/14/518": Thresholds(0.6, 0.95, is_measured=True),
    OWN: Thresholds(0.3, 0.97),
}
_SIGLIP, _DINOV2, _ = _BY_VARIANT.values()


def thresholds_of(encoder: str) -> Thresholds:
    """Return the similarity thresholds for an encoder.

    An encoder without an entry gets the thresholds of the most similar measured encoder, DINOv2 or SigLIP.
    """
    alike = _DINOV2 if encoder.startswith("dinov2/") else _SIGLIP
    return _BY_VARIANT.get(encoder, Thresholds(alike.subject, alike.copy))


def encoder_figures(embedded: str, limits: Section) -> dict[str, Any]:
    """Return the manifest metadata that names the encoder which produced the embeddings in `embedded`."""
    # A manifest may not name its encoder. If that is known to be the project's own, every `auto` has already
    # been replaced.
    unnamed = OTHER if AUTO in dict(limits).values() else OWN
    return {ENCODER: read_manifest(embedded).metadata.get(ENCODER, unnamed)}


def with_thresholds[S: Section](limits: S, metadata: Mapping[str, Any]) -> S:
    """Return a copy of `limits` in which each `auto` is replaced by the threshold for the encoder.

    The encoder's name is read from `metadata`, which is a manifest's metadata.
    """
    own = thresholds_of(metadata.get(ENCODER, OWN))
    # Subject pairs must lie between the two thresholds. Deduplication uses only the upper threshold.
    is_range = hasattr(limits, "max_similarity")
    values = {"min_similarity": own.subject if is_range else own.copy, "max_similarity": own.copy}
    return limits.model_copy(update={k: v for k, v in values.items() if getattr(limits, k, None) == AUTO})
