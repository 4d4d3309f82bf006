"""Read the texts of records as their corrections leave them, and replace a phrase in these texts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import regex

from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.jobs.curate.corrections.log import Correction, Target
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.data.catalogues import Catalogues, Record
from nextscale.pipelines.pages.data.gallery_view import GalleryView
from nextscale.pipelines.workspace.data.corrections import make_target
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections


@dataclass(frozen=True)
class TextChange:
    """The change of one of a record's texts. `segment` is its position among them."""

    record: Record
    segment: int
    old: str
    new: str


@dataclass(frozen=True)
class Replacement:
    """A case-sensitive replacement of a literal phrase. With `whole_words`, `cat` leaves `cattle` alone."""

    find: str
    new: str
    whole_words: bool

    def split(self, text: str) -> list[str]:
        """Return the parts of a text before, between and after the phrases that are replaced."""
        return list(self._pattern.split(text))

    def list_changes(self, view: GalleryView, records: Sequence[Record]) -> list[TextChange]:
        """Return the texts of some records of a view that would change. Forgotten records are skipped.

        Raises:
            UserError: the phrase is empty.
        """
        if not self.find:
            raise UserError("is empty", "find", "Type the text to replace")
        current = read_current_texts(view.catalogues, view.home, str(view.stage.family), records, view.log)
        # Identical files share their sample id and their texts, which `pop` lists only once.
        return [
            TextChange(one, segment, old, new)
            for one in records
            if one.sample_id not in view.home.forgotten
            for segment, old in enumerate(current.pop(one.row["sample_id"], ()))
            if (new := self.new.join(self.split(old))) != old
        ]

    @cached_property
    def _pattern(self) -> regex.Pattern[str]:
        # Unlike `\b`, this boundary also suits a phrase that starts or ends with punctuation or a space.
        boundary = r"(?!(?<=\w)\w)" if self.whole_words else ""
        return regex.compile(boundary + regex.escape(self.find) + boundary)


def build_targets(changes: Sequence[TextChange]) -> dict[str, Target]:
    """Return the records of the correction that makes some changes, by sample id.

    Raises:
        UserError: a new text is empty or too long.
    """
    targets: dict[str, Target] = {}
    for one in changes:
        texts = targets.get(one.record.sample_id, Target()).texts | {one.segment: one.new}
        targets[one.record.sample_id] = make_target(one.record.row["source"], texts)
    return targets


def read_current_texts(
    catalogues: Catalogues, home: Snapshot, family: str, records: Sequence[Record], log: MatchedCorrections
) -> dict[int, list[str]]:
    """Return the texts of each record's document as they will be after all corrections, by sample id.

    A record without a document has the texts of its catalogue row.
    """
    stages = (one for one in home.stages.values() if one.family == family and one.asset.tokens)
    drops = {one.made.partition for one in records}
    outputs = [
        made
        for stage in stages
        for drop, made in stage.outputs.items()
        if drop is None or not drops.isdisjoint((drop, None))
    ]
    if SPECS[family].names_only_stage and all(
        one.row.get("instruction") and "correction" not in one.row for one in records
    ):
        outputs = []  # These rows have their whole text, so the tars of all drops need not be read.
    # The uncorrected documents come last, so that a correction that is being undone does not show.
    outputs.sort(key=lambda made: not made.asset.corrects)
    stored = catalogues.find_texts(outputs, [one.row["sample_id"] for one in records])
    found = {}
    for row in (record.row for record in records):
        names = (
            ("instruction", "reasoning")
            if row.get("instruction")
            else ("text" if row.get("text") else "caption",)
        )
        is_partial = SPECS[family].texts.in_catalogue == "excerpt"
        own = [] if is_partial else [row.get(name) or "" for name in names if name in row]
        texts = dict(enumerate(stored.get(row["sample_id"]) or own))
        texts |= log.wanted.get(family, {}).get(row["sample_id"], Correction()).texts
        found[row["sample_id"]] = [texts.get(number, "") for number in range(max(texts, default=-1) + 1)]
    return found
