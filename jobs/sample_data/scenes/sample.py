"""Build one text-to-image record of the synthetic dataset: an image, its caption and its ground truth."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.jobs.sample_data.scenes.captions import caption
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.world import sample_scene


@dataclass(frozen=True)
class Sample:
    """One captioned image of a scene. `truth` is its ground truth, a `Truth` as JSON."""

    png: bytes
    caption: str
    truth: str


def make_sample(seed: int, index: int, size: int, groups: float = 0.0) -> Sample:
    """Render record `index` for a seed at `size` pixels per side, with its caption and ground truth.

    Equal arguments give equal bytes.
    """
    scene = sample_scene(seed, index, groups)
    return Sample(png_bytes(draw(scene, size)), caption(scene, seed, index), truth_of(scene).to_json())
