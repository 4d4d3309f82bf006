"""The recipe's section `curation.blur_faces`, and the base of the settings of the stages that apply it."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.section import Section, Weights, is_none


class FaceBlur(Section):
    """Blurs the faces in the images of every family's documents."""

    model: Annotated[str | None, Weights()] = "opencv/face_detection_yunet/face_detection_yunet_2023mar.onnx"
    """The face detector: YuNet as an ONNX file, on disk or on Hugging Face. Null: OpenCV's Haar cascades,
    which need no download, but miss more faces."""
    min_confidence: float = Field(default=0.7, gt=0, lt=1)
    """YuNet's score from which a detection is blurred."""


class Blurring(Section):
    """The settings of a stage that writes a source's images into documents."""

    blur_faces: FaceBlur | None = Field(default=None, exclude_if=is_none)
    """The recipe's `curation.blur_faces`; the asset graph fills it in."""
