"""Sections of the recipe for videos."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field, field_validator

from nextscale.infra.section import Section, Weights, _is_empty
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Duplicates
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.sources.settings import VideoSource
from nextscale.jobs.vlm.settings import VlmSettings


class DisFlow(Section):
    """OpenCV's dense inverse search (DIS). It needs no weights, and a CPU suffices."""

    kind: Literal["dis"] = "dis"


class RaftFlow(Section):
    """Optical flow by torchvision's RAFT. More accurate than DIS, but 100 times slower on a CPU."""

    kind: Literal["raft"] = "raft"
    model: Literal["small", "large"] = "small"
    """The size of RAFT."""
    weights: Annotated[str | None, Weights("path")] = None
    """A `.safetensors` or `.pth` file with torchvision's names. Null: torchvision's own, downloaded once."""
    device: Literal["cpu", "cuda"] = "cpu"
    """Where RAFT runs. GPUs round differently, so the measures differ slightly."""
    gpus_per_worker: float = Field(default=1.0, gt=0)
    """GPUs per worker with `cuda`; below 1, workers share a GPU."""


FlowMethod = Annotated[DisFlow | RaftFlow, Field(discriminator="kind")]


class SourceScores(Section):
    """Limits for scores that the source gives its clips, as Koala-36M does. The defaults are from paper 5.4.

    Clips without such scores are judged by our own measures instead."""

    min_aesthetic: float | None = 4.3
    """Minimum aesthetic score; null: no limit."""
    min_clarity: float | None = 0.7
    """Minimum clarity score; null: no limit."""
    min_motion: float | None = 4.0
    """Minimum motion score; null: no limit."""


class VideoFilters(Section):
    """Quality filters of clips. Image measures are taken from the middle frame."""

    min_seconds: float = Field(default=2.0, ge=0)
    """Minimum duration of a clip."""
    min_side: int = Field(default=64, ge=1)
    """Minimum shorter side of a frame, in pixels."""
    max_looks_rank: float = Field(default=0.3, ge=0, le=1)
    """Share of the remaining clips to keep, by aesthetic score. Very small drops lose fewer."""
    max_clarity_rank: float = Field(default=0.5, ge=0, le=1)
    """Share of those to keep, by sharpness."""


class VideoClass(Section):
    """A class of clips to downsample."""

    words: list[str] = Field(min_length=1)
    """Keywords; a clip belongs to the class if its caption has one."""
    keep: float = Field(default=0.5, gt=0, le=1)
    """The share of these clips to keep."""


_PERSON = "person people man men woman women boy boys girl girls child children"
_NEWS = ["news", "newscast", "newsroom", "newsreader", "anchorman", "anchorwoman", "news anchor"]
CLASSES = {"person": VideoClass(words=_PERSON.split()), "television news broadcast": VideoClass(words=_NEWS)}


class ResidualMotion(Section):
    """Keep clips in which something changes that the camera's motion doesn't explain."""

    mode: Literal["residual"] = "residual"
    min_change: float = Field(default=0.004, ge=0, le=1)
    """Share of the image that moves against the camera or is replaced, averaged over the two seconds in which
    it is largest. A person who walks through a wide street scene takes about 0.01."""


class PaperMotion(Section):
    """The paper's rule (5.4), which judges the flow of the whole image. It drops most single objects and
    keeps a camera that zooms or rolls; it is here for comparison. The paper gives no values."""

    mode: Literal["paper"] = "paper"
    min_magnitude: float = Field(default=0.001, ge=0)
    """Mean length of the flow, in diagonals of the image per second; less is static."""
    min_direction_variance: float = Field(default=0.01, ge=0, le=1)
    """Circular variance of the flow's directions; less is a moving camera, unless the flow is very long."""


MotionLimits = Annotated[ResidualMotion | PaperMotion, Field(discriminator="mode")]
"""Thresholds for what moves in a clip."""


class VideoCuration(Section):
    """Curation of videos into interleaved documents of frames and text."""

    max_bytes: int = Field(default=4_000_000_000, ge=1)
    """Maximum file size of a video."""
    source_scores: SourceScores = SourceScores()
    filters: VideoFilters = VideoFilters()
    scores: Annotated[Scores, scores_of("video")] = Field(default={}, exclude_if=_is_empty)
    """Further scores to store and filter by, by name: built-in ones or plug-ins (docs/extending.md)."""
    duplicates: Duplicates = Duplicates()
    """Deduplication between clips of different videos."""
    classes: dict[str, VideoClass] = CLASSES
    """Over-represented classes to downsample, by name. A clip counts in the one with the smallest `keep`."""
    flow: FlowMethod = DisFlow()
    """The optical flow method."""
    motion: MotionLimits = ResidualMotion()
    """The motion filter; `mode` defaults to `residual`."""
    max_frames: int = Field(default=5, ge=2)
    """Maximum frames per document. `levels.<name>.max_frames` can lower it for a level."""
    crop_bars: bool = False
    """Whether black bars (letterboxes, pillarboxes) are cropped off before measuring and writing."""

    @field_validator("motion", mode="before")
    @classmethod
    def _residual_by_default(cls, limits: Any) -> Any:
        """So that `--set curation.video.motion.min_change=0` needs no `mode`."""
        return {"mode": "residual"} | limits if isinstance(limits, dict) else limits


class VideoScoreSettings(Section):
    """video/scored, input raw/video."""

    source: VideoSource
    max_bytes: int
    source_scores: SourceScores
    crop_bars: bool = False


class VideoFilterSettings(Section):
    """video/filtered, input video/scored."""

    filters: VideoFilters
    duplicates: Duplicates
    classes: dict[str, VideoClass]
    scores: dict[str, Bounds] = Field(default={}, exclude_if=_is_empty)


class TrackSettings(Section):
    """video/tracked, input video/filtered."""

    source: VideoSource
    max_bytes: int
    flow: FlowMethod


class SelectSettings(Section):
    """video/selected, input video/tracked."""

    motion: MotionLimits
    max_frames: int


class InterleaveSettings(Blurring, Redacting):
    """video/interleaved, input video/selected: publishes the curated documents."""

    source: VideoSource
    max_bytes: int
    vlm: VlmSettings
