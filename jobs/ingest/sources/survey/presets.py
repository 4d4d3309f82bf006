"""List the published datasets that `kind: table` reads, each with its mapping from roles to columns.

A preset is only a proposal: `inspect` prints its mapping, and the recipe holds that mapping. So a preset can
be added or corrected without changing what an existing recipe reads. The schemas come from the datasets'
cards and from other readers, and not from the published files.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from nextscale.infra.outputs.document import Family
from nextscale.jobs.ingest.sources.mapped.cells import has_column
from nextscale.jobs.ingest.sources.settings import Names, as_names
from nextscale.jobs.ingest.sources.tabular.list_columns import Rows


@dataclass(frozen=True)
class Reading:
    """One way to read a table: what it holds, the family that it serves, and the roles of its columns."""

    holds: str
    family: Family
    columns: Mapping[str, Names] = field(hash=False)
    settings: Mapping[str, Any] = field(default_factory=dict, hash=False)
    """The other settings that the source needs."""
    marks: tuple[str, ...] = ()
    """The columns that identify a dataset, besides those that have a role."""
    where: Mapping[str, Any] = field(default_factory=dict, hash=False)
    """The publisher's own rule for the rows to use. It is proposed if the table has its columns."""
    is_certain: bool = True
    """Whether the columns identify a dataset whose roles are documented. Otherwise the roles are a guess."""

    @property
    def names(self) -> list[str]:
        """The names of the columns that have a role."""
        return [name for names in self.columns.values() for name in as_names(names)]

    def fits(self, rows: Rows) -> bool:
        """Return whether a table's first rows have all columns of this reading."""
        return all(any(has_column(row, name) for row in rows) for name in (*self.names, *self.marks))


PRESETS = (
    Reading(
        "edits of InstructPix2Pix",
        "edit",
        {"before": "original_image", "after": "edited_image", "instruction": "edit_prompt"},
    ),
    Reading(
        "captioned images of InstructPix2Pix",
        "t2i",
        {"image": "original_image", "caption": "original_prompt"},
        marks=("edited_image", "edit_prompt"),
    ),
    Reading(
        "edits of MagicBrush",
        "edit",
        {"before": "source_img", "after": "target_img", "instruction": "instruction", "group": "img_id"},
    ),
    Reading(
        "edits of OmniEdit",
        "edit",
        {"before": "src_img", "after": "edited_img", "instruction": "edited_prompt_list", "subset": "task"},
    ),
    # Other datasets may well use these plain names with the opposite meaning.
    *(
        Reading(
            "edits of DiffSynth",
            "edit",
            {"before": before, "after": "image", "instruction": "prompt"},
            is_certain=False,
        )
        for before in ("edit_image", "kontext_images")
    ),
    Reading(
        "spans of Panda-70M",
        "video",
        {"video": "videoID", "caption": "caption", "start": "timestamp"},
        marks=("matching_score",),
    ),
    Reading(
        "subjects of Subjects200K",
        "subject",
        {
            "image": "image",
            "caption": ("description.description_0", "description.description_1"),
            "subject": "description.item",
        },
        {"side_by_side": 2, "margin": 8},
        where={
            f"quality_assessment.{rating}": {"min": 5}
            for rating in ("compositeStructure", "objectConsistency", "imageQuality")
        },
    ),
    Reading(
        "dialogues of The Cauldron",
        "understanding",
        {"turns": "texts", "images": "images", "subset": "texts.source"},
        marks=("texts.user", "texts.assistant"),
    ),
    Reading(
        "pages of MMC4",
        "subject",
        {
            "image": "image_info.raw_url",
            "caption": "text_list",
            "caption_index": "image_info.matched_text_index",
        },
    ),
)
"""The known datasets. If several entries fit a table, the first is proposed and the others are shown too."""
