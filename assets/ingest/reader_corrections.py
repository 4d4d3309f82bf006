"""This module lists the bug fixes to the code that reads sources.

Each fix raises the job version of the stages that read source files directly.
"""

from __future__ import annotations

from typing import Any

from nextscale.assets.job_asset import WrongResult
from nextscale.infra.outputs.document import REDACTED
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import (
    Drawn,
    Listed,
    Mix,
    SceneTextsSource,
    Source,
    WebDatasetSource,
)

_CORRECTED = (
    "storage errors are not mistaken for corrupt data, and more file, table and caption formats are read "
    "completely"
)
_IMAGE_CORRECTIONS = (
    "the metadata in tars and Parquet files is read, a plain background is no border, colour variants are no "
    "duplicates, and 16-bit images are scaled to the bits that they use"
)
PADDING_CORRECTION = "the bars of images that were padded to a square, as by img2dataset, are removed"
_FOLDER_CORRECTION = f"{PADDING_CORRECTION}, and parallel lists of images and captions are read"
BARS_CORRECTION = "bars are removed at any aspect ratio, and a detector's file of boxes is no caption"
LIST_CORRECTION = "captions and splits are read from any number of lists"
MARK_CORRECTION = "the markers of other tools are removed from captions"
_CAPTION_CORRECTION = "captions lose `[trigger]` and the JSON around them, and short ones share a code page"
PREVIEW_CORRECTION = "the preview in a RAW file is not taken for the photo"
TAKEDOWN_CORRECTION = "a takedown follows each image of a record, and the copies of these images"
DIALOGUE_CORRECTION = (
    "dialogues with weighted answers, tools, empty questions or unfilled placeholders are rejected, and "
    "reasoning is kept"
)
MASK_CORRECTION = "masked answers are masked, and reasoning that has only its closing tag is reasoning"
LANGUAGE_CORRECTION = "rules that know only some languages do not judge the others"
VERBATIM_CORRECTION = "a source's instructions and answers are kept as they are or rejected, never rewritten"
SIGNATURE_CHANGE = "MinHash signatures use a faster hash, and the earlier ones are as accurate"
_EMAIL_CORRECTION = WrongResult("code and commands are not taken for e-mail addresses").only_if(
    lambda manifest: REDACTED in manifest.metadata
)
_TAR_CORRECTION = "a tar that is cut short or has a damaged header is reported on every release of Python"


def reader_version_fields(
    source: Source, generated: str, read: str, images: str | None = None
) -> dict[str, Any]:
    """Return the `version` and `corrections` fields for a `JobAsset` that reads a source.

    Args:
        generated: the version for a synthetic source, which the readers' fixes do not affect.
        read: the version for a source that is read from files.
        images: a later version that replaces `read` if the stage measures images.
    """
    if next(roots(source), None) is None:
        return {"version": generated}
    return {
        "version": images or read,
        "corrections": {read: _CORRECTED} | ({images: _IMAGE_CORRECTIONS} if images else {}),
    }


def image_version_fields(source: Source) -> dict[str, Any]:
    """Return the `version` and `corrections` fields of `t2i/scored` and `subject/scored`."""
    fields = add_correction(reader_version_fields(source, "5", "6", "7"), source, "8", _FOLDER_CORRECTION)
    fields = add_tar_correction(add_correction(fields, source, "9", BARS_CORRECTION), source, "10")
    fields = add_correction(
        fields, source, "11", f"{LIST_CORRECTION}, {MARK_CORRECTION}, and {PREVIEW_CORRECTION}"
    )
    return add_correction(fields, source, "12", _CAPTION_CORRECTION)


def list_verbatim_fixes(source: Source, checks_texts: bool) -> tuple[str, ...]:
    """Return the `latest_fixes` of a stage that checks the instructions or answers of a source."""
    is_affected = checks_texts and add_correction({}, source, "", VERBATIM_CORRECTION)
    return (VERBATIM_CORRECTION,) if is_affected else ()


def is_synthetic(source: Source) -> bool:
    """Return whether a source has only generated scenes and the texts about them."""
    parts = source.parts.values() if isinstance(source, Mix) else [source]
    return all(isinstance(one, Drawn | SceneTextsSource) for one in parts)


def list_redaction_fixes(source: Source, redaction: Redaction | None) -> tuple[str, ...]:
    """Return the `latest_fixes` of a stage that redacts a source's texts, which may hold code."""
    is_on = redaction and redaction.email and not redaction.spares_outputs
    return (_EMAIL_CORRECTION,) if is_on and not is_synthetic(source) else ()


def add_tar_correction(fields: dict[str, Any], source: Source, version: str) -> dict[str, Any]:
    """Return a stage's `version` and `corrections` fields after the fix that detects all damaged tars."""
    return add_correction(fields, source, version, _TAR_CORRECTION, WebDatasetSource)


def add_correction(
    fields: dict[str, Any], source: Source, version: str, correction: str, only: type[Listed] | None = None
) -> dict[str, Any]:
    """Return a stage's `version` and `corrections` fields after a fix that affects no synthetic scenes.

    If `only` is given, the fix affects only the sources of that class.
    """
    parts = source.parts.values() if isinstance(source, Mix) else [source]
    if not any(isinstance(one, only) if only else not isinstance(one, Drawn) for one in parts):
        return fields
    return {"version": version, "corrections": fields.get("corrections", {}) | {version: correction}}
