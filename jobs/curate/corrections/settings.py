"""The settings of the stages that apply corrections."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.t2i.settings import TopicSettings
from nextscale.jobs.ingest.sources.settings import Source

CORRECTED_IMAGES = "t2i/corrected"
"""The key of the asset that holds the corrected documents of `t2i/captioned`, if there are corrections."""

REJECTED_BY_USER = "rejected_by_user"
"""The rejection reason of a record that a correction rejects, and of the documents made from that record."""

CORRECTION = "correction"
"""The catalogue column that says how a record was corrected: `rejected`, `restored` or `text`."""


class CorrectSettings(Redacting, Blurring):
    """The settings of a stage `<family>/corrected`."""

    corrections: str | None
    """The hash of the family's applied corrections, or None if only another family has any."""
    documents: str
    """The key of the input whose documents are corrected."""
    parent: str | None = None
    """The key of the input that has corrected the documents from which these documents were made."""
    source: Source | None = None
    """The source from which rejected records are restored. None for documents without their own source."""
    captions: Captions | None = None
    """The settings that give a restored image its caption, and a corrected caption its template."""
    block_lists: tuple[str, ...] = ()
    """The names of the scores that mark a record as blocked. No correction restores such a record."""
    topics: TopicSettings | None = None
    """The settings that give a restored or rewritten image its topic."""
    section: dict[str, Any] | None = None
    """The recipe section that the family's `restores_with` names."""


def captioned_folders(inputs: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """Return a job's input folders of captioned images: the corrected ones, if the home has corrections."""
    return inputs.get(CORRECTED_IMAGES) or inputs.get("t2i/captioned", ())
