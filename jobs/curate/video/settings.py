"""The recipe section `curation.video`, and the settings of each video curation stage."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field, field_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Duplicates, Filters
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.ingest.sources.settings import VideoSource

_IMAGES = Filters()


class DisFlow(Section):
    """Optical flow by OpenCV's dense inverse search (DIS). It needs no weights, and a CPU suffices."""

    kind: Literal["dis"] = "dis"


class RaftFlow(Section):
    """Optical flow by torchvision's RAFT, which checks DIS's result (docs/reference/families.md#raft)."""

    kind: Literal["raft"] = "raft"
    model: Literal["small", "large"] = "small"
    """The size of the RAFT model."""
    weights: Annotated[str | None, Weights("path")] = None
    """The RAFT weights: a `.safetensors` or `.pth` file from torchvision or from RAFT's authors. Null:
    torchvision's published weights, which are downloaded once.
    """
    device: Literal["cpu", "cuda"] | None = None
    """The device on which RAFT runs. Null follows `inference.device` and so the recipe's `device`.
    GPUs round differently, so the measures differ slightly.
    """
    gpus_per_worker: float = Field(default=1.0, gt=0)
    """The number of GPUs per worker with `device: cuda`. Below 1, workers share a GPU."""


FlowMethod = Annotated[DisFlow | RaftFlow, Field(discriminator="kind")]


class SourceScores(Section):
    """The thresholds for quality scores that the source provides with its clips, as Koala-36M does.

    The defaults are from paper 5.4. Clips without such scores are filtered by nextscale's own measures
    instead.
    """

    min_aesthetic: float | None = 4.3
    """Minimum value of the source's aesthetic score. Null: no limit."""
    min_clarity: float | None = 0.7
    """Minimum value of the source's clarity score. Null: no limit."""
    min_motion: float | None = 4.0
    """Minimum value of the source's motion score. Null: no limit."""


class VideoFilters(Section):
    """The thresholds of the quality filters for whole clips. Clips are ranked by their middle frames."""

    min_seconds: float = Field(default=2.0, ge=0)
    """Minimum duration of a clip, in seconds."""
    min_side: int = Field(default=64, ge=1)
    """Minimum length of a frame's shorter side, in pixels."""
    max_looks_rank: float = Field(default=1.0, ge=0, le=1)
    """The fraction of the remaining clips to keep, best aesthetic score first. Very small drops keep more."""
    max_clarity_rank: float = Field(default=1.0, ge=0, le=1)
    """The fraction of clips to keep, sharpest first, among the clips that pass `max_looks_rank`."""


class FrameFilters(Section):
    """The image filters that every frame of a document must pass. A frame beyond a threshold is left out."""

    max_aspect: float = Field(default=_IMAGES.max_aspect, ge=1)
    """Maximum aspect ratio, longer side over shorter."""
    min_entropy: float = Field(default=_IMAGES.min_entropy, ge=0)
    """Minimum entropy of the luminance histogram, in bits; rejects near-solid frames."""
    min_sharpness: float = Field(default=_IMAGES.min_sharpness, ge=0)
    """Minimum variance of the Laplacian of the luminance at 256 pixels; rejects blurred frames."""
    max_border: float = Field(default=_IMAGES.max_border, ge=0, le=1)
    """Maximum fraction of the area in a uniform border around a rectangular image or a mere speck."""
    max_frame: float = Field(default=_IMAGES.max_frame, ge=0, le=1)
    """Maximum fraction of the area in single-colour bands along the sides. See also `crop_bars`."""
    min_relative_sharpness: float = Field(default=0.35, ge=0)
    """Minimum sharpness relative to the upper quartile of the clip's frames; rejects smeared frames."""
    min_difference: float = Field(default=0.02, ge=0, le=1)
    """Minimum fraction of the pixels in which any two frames of a document differ visibly."""


_FrameFilters = Annotated[FrameFilters, Field()]
"""The frame filters as a field that stored recipes and data cards omit while it has its default."""


class VideoClass(Section):
    """An over-represented class of clips, identified by caption keywords, that is downsampled."""

    words: list[str] = Field(min_length=1)
    """The keywords of the class. A clip belongs to the class if its caption contains any of them."""
    keep: float = Field(default=0.5, gt=0, le=1)
    """The fraction of the class's clips to keep."""


class ResidualMotion(Section):
    """A motion filter that keeps clips in which something changes that camera motion does not explain."""

    mode: Literal["residual"] = "residual"
    min_change: float = Field(default=0.004, ge=0, le=1)
    """The minimum fraction of the frame that must move relative to the camera or be replaced, averaged over
    the clip's liveliest two seconds. A person who walks through a wide street scene gives about 0.01.
    """


class PaperMotion(Section):
    """The paper's motion filter (5.4), which judges the optical flow of the whole frame.

    It rejects most clips of a single moving object, and keeps clips in which the camera zooms or rolls. It is
    included for comparison. The paper gives no threshold values.
    """

    mode: Literal["paper"] = "paper"
    min_magnitude: float = Field(default=0.001, ge=0)
    """The minimum mean flow, in frame diagonals per second. A clip with less is rejected as static."""
    min_direction_variance: float = Field(default=0.01, ge=0, le=1)
    """The minimum circular variance of the flow's directions. A clip with less is rejected as camera motion,
    unless its flow is very large.
    """


MotionLimits = Annotated[ResidualMotion | PaperMotion, Field(discriminator="mode")]
"""The settings of either motion filter for clips, selected by `mode`."""


class VideoCuration(Section):
    """Curation of videos into interleaved documents of frames and text."""

    max_bytes: int = Field(default=4_000_000_000, ge=1)
    """Maximum file size of a video, in bytes."""
    source_scores: SourceScores = SourceScores()
    filters: VideoFilters = VideoFilters()
    scores: Annotated[Scores, scores_of("video")] = Field(default={})
    """Further named scores to store and filter by, built in or plug-ins (docs/reference/extending.md)."""
    duplicates: Duplicates = Duplicates()
    """The thresholds for finding duplicates among clips of different videos."""
    classes: dict[str, VideoClass] = Field(default={})
    """The over-represented classes of clips to downsample, by name. A clip that matches several classes
    counts in the class with the smallest `keep`.
    """
    flow: FlowMethod = DisFlow()
    """The optical flow method with which motion is measured: DIS or RAFT."""
    motion: MotionLimits = ResidualMotion()
    """The filter that rejects clips with too little motion. Its `mode` defaults to `residual`."""
    frame_filters: _FrameFilters = FrameFilters()
    max_frames: int = Field(default=5, ge=2)
    """Maximum number of frames per document. `levels.<name>.max_frames` can lower it for a level."""
    crop_bars: bool = True
    """Whether black bars (letterboxes, pillarboxes) are cropped off before measuring and writing."""
    max_asked: int | None = Field(default=None, ge=0)
    """The maximum number of clips per drop that the model in the section `vlm` describes; null: no limit.

    They are a random sample. The documents of the other clips have no text but the clip's own caption.
    """

    @field_validator("motion", mode="before")
    @classmethod
    def _residual_by_default(cls, limits: Any) -> Any:
        """Default `mode` to `residual`, so that `--set curation.video.motion.min_change=0` works alone."""
        return {"mode": "residual"} | limits if isinstance(limits, dict) else limits


class VideoScoreSettings(Section):
    """The settings of the stage video/scored, which splits the videos of raw/video into measured clips."""

    source: VideoSource
    max_bytes: int
    source_scores: SourceScores
    crop_bars: bool = False


class VideoFilterSettings(Section):
    """The settings of the stage video/filtered, which filters and deduplicates the clips of video/scored."""

    filters: VideoFilters
    duplicates: Duplicates
    classes: dict[str, VideoClass]
    scores: dict[str, Bounds] = Field(default={})


class TrackSettings(Section):
    """The settings of the stage video/tracked, which measures the motion in the clips of video/filtered."""

    source: VideoSource
    max_bytes: int
    flow: FlowMethod


class SelectSettings(Section):
    """The settings of the stage video/selected, which picks clips and frames from video/tracked by motion."""

    motion: MotionLimits
    max_frames: int
    frame_filters: _FrameFilters = FrameFilters()


class InterleaveSettings(CheckingTexts, Blurring, Redacting):
    """The settings of the stage video/interleaved, which turns the clips of video/selected into documents."""

    source: VideoSource
    max_bytes: int
    vlm: VlmSettings
    max_asked: int | None = None
