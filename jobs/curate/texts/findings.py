"""Check the texts of a record, and note each change, doubt and rejection in its catalogue row."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from nextscale.jobs.common.media.text_checks import check_text
from nextscale.jobs.common.media.text_checks.markup import remove_stray_markers
from nextscale.jobs.common.media.text_checks.results import REASONS, Purpose
from nextscale.jobs.common.vlm.answer_monitor import excerpt
from nextscale.jobs.curate.catalogue import reject, set_column

CHANGE, DOUBT, EXCERPT = "text_change", "text_doubt", "text_before"

FIELDS = tuple(pa.field(name, pa.string()) for name in (CHANGE, DOUBT, EXCERPT))
"""The columns that the checks add to a catalogue. They are null for a record without findings."""

REJECTED = "text_"
"""The prefix that turns a key of `REASONS` into the reason of a rejected record."""

EXCERPT_LENGTH = 300


@dataclass
class Findings:
    """The checker of one record's texts, which keeps the first change, doubt and rejection among them."""

    is_enabled: bool
    change: str | None = None
    doubt: str | None = None
    before: str | None = None
    """The start of the first text with a change or a doubt, as it was."""
    reason: str | None = None
    detail: str | None = None

    def check(self, text: str, by_model: bool = False, purpose: Purpose = "description") -> str | None:
        """Return the cleaned text. If the text is unusable, return None and reject the record."""
        cleaned = self.check_optional(text, by_model, purpose)
        if cleaned is None and self.reason is None:
            reason = str(check_text(text, by_model, purpose).reason)
            self.reason, self.detail = REJECTED + reason, f"{REASONS[reason]}: {excerpt(text)}"
        return cleaned

    def check_optional(
        self, text: str, by_model: bool = False, purpose: Purpose = "description"
    ) -> str | None:
        """Return the cleaned text, or None if the record must do without it, which counts as a change."""
        if not self.is_enabled or not text:
            return text
        cleaned, reason, doubt = check_text(text, by_model, purpose)
        if reason or doubt:
            self.note(text, reason, doubt)
        return cleaned

    def check_context(self, text: str) -> str:
        """Return a text that is not learnt without its stray markers. Such a text is never rejected."""
        if not self.is_enabled or (cleaned := remove_stray_markers(text)) == text:
            return text
        self.note(text, "markers")
        return cleaned

    def note(self, text: str, change: str | None = None, doubt: str | None = None) -> None:
        """Record a change of a text or a doubt about it, unless the record already has one."""
        self.change, self.doubt = self.change or change, self.doubt or doubt
        self.before = self.before or text[:EXCERPT_LENGTH]

    def as_row(self) -> dict[str, str]:
        """Return the catalogue columns of the findings: those of a rejection, or else those of `FIELDS`."""
        if self.reason:
            return {"status": "rejected", "reason": self.reason, "detail": self.detail or ""}
        values = {CHANGE: self.change, DOUBT: self.doubt, EXCERPT: self.before}
        return {name: value for name, value in values.items() if value}


def extend_schema(schema: pa.Schema, is_enabled: bool) -> pa.Schema:
    """Return a schema with the columns of `FIELDS` if the checks are enabled, or else unchanged."""
    return pa.schema([*schema, *FIELDS]) if is_enabled else schema


def add_findings(table: pa.Table, findings: Sequence[Findings]) -> pa.Table:
    """Add the columns of `FIELDS` to a catalogue, from one `Findings` per row."""
    rows = [one.as_row() for one in findings]
    for field in FIELDS:
        table = set_column(table, field.name, [row.get(field.name) for row in rows], field.type)
    return table


def check_columns(table: pa.Table, purposes: Mapping[str, Purpose]) -> pa.Table:
    """Clean the source's texts in the named columns of the kept rows, and reject rows with unusable texts."""
    findings = [Findings(status == "kept") for status in table["status"].to_pylist()]
    for name, purpose in purposes.items():
        pairs = zip(findings, table[name].to_pylist(), strict=True)
        texts = [one.check(text, purpose=purpose) or text for one, text in pairs]
        table = set_column(table, name, texts, table[name].type)
    rows = list(zip(findings, table["reason"].to_pylist(), table["detail"].to_pylist(), strict=True))
    table = reject(
        table, [one.reason or old for one, old, _ in rows], [one.detail or old for one, _, old in rows]
    )
    return add_findings(table, findings)
