"""The recipe section `curation.blur_faces`, and the base class for the settings of stages that apply it."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.config.section import Section, Weights


class FaceBlur(Section):
    """Blurs the faces in the images of every family's documents."""

    model: Annotated[str | None, Weights()] = "opencv/face_detection_yunet/face_detection_yunet_2023mar.onnx"
    """The face detector: YuNet as an ONNX file, on disk or on Hugging Face. Null: OpenCV's Haar cascades,
    which need no download, but miss more faces."""
    min_confidence: float = Field(default=0.7, gt=0, lt=1)
    """The minimum YuNet confidence score at which a detected face is blurred."""


class Blurring(Section):
    """The base class for the settings of stages that write source images and can blur their faces."""

    blur_faces: FaceBlur | None = None
    """The face blurring to apply, or None. The asset graph copies it from `curation.blur_faces`."""
