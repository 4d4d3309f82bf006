"""Each encoder's own thresholds, which `auto` stands for: the scale of cosines differs between encoders.

`bench/curation/encoder_thresholds.py` measures them. A stage that applies them names the encoder in its
manifest, so that whatever reads its limits later finds the same values.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from nextscale.infra.manifest import read_manifest
from nextscale.infra.section import Section
from nextscale.jobs.curate.pictures.settings import AUTO

S = TypeVar("S", bound=Section)

ENCODER: Final = "encoder"
"""The key in a manifest's metadata: `OWN`, or an `EncoderConfig.variant`, or `OTHER`."""

OWN: Final = "own"
OTHER: Final = "other"


@dataclass(frozen=True)
class Thresholds:
    """Cosines of two images' embeddings."""

    subject: float
    """From which they show the same kind of thing."""
    copy: float
    """From which one is a copy of the other."""
    is_measured: bool = False


_BY_VARIANT = {
    "siglip/768x12/16/224/32000": Thresholds(0.85, 0.96, is_measured=True),
    "dinov2/384x12/14/518": Thresholds(0.6, 0.95, is_measured=True),
    OWN: Thresholds(0.3, 0.97),
}
_SIGLIP, _DINOV2, _ = _BY_VARIANT.values()


def thresholds_of(encoder: str) -> Thresholds:
    """The encoder's own; if it was not measured, those of the measured one that was trained most alike."""
    alike = _DINOV2 if encoder.startswith("dinov2/") else _SIGLIP
    return _BY_VARIANT.get(encoder, Thresholds(alike.subject, alike.copy))


def encoder_figures(embedded: str, limits: Section) -> dict[str, Any]:
    """What a stage that compares the embeddings in a folder adds to its manifest."""
    # Releases before 0.2.0 named none. Where the encoder is known to be our own, no `auto` is left.
    unnamed = OTHER if AUTO in dict(limits).values() else OWN
    return {ENCODER: read_manifest(embedded).metadata.get(ENCODER, unnamed)}


def with_thresholds(limits: S, metadata: Mapping[str, Any]) -> S:
    """A section with each `auto` replaced, for the encoder that a manifest's metadata names."""
    own = thresholds_of(metadata.get(ENCODER, OWN))
    # Pairs lie between the two thresholds; for duplicates, the only limit is the upper one.
    is_range = hasattr(limits, "max_similarity")
    values = {"min_similarity": own.subject if is_range else own.copy, "max_similarity": own.copy}
    return limits.model_copy(update={k: v for k, v in values.items() if getattr(limits, k, None) == AUTO})
