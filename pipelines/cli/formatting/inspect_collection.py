"""Report a folder with several families for `nextscale inspect`: its datasets, and what is left out."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.system.terminal_text import printable

if TYPE_CHECKING:
    from nextscale.jobs.ingest.sources.survey.collection import Collection
    from nextscale.jobs.ingest.sources.survey.members import Member
    from nextscale.jobs.ingest.sources.survey.preview import Preview

_TO_OVERRIDE = """
Photos (t2i) and subjects look alike. If a guess is wrong, exchange `sources.t2i` and `sources.subject` in the
long command, or put the word `photos` or `subjects` into the folder's name."""


def format_collection(collection: Collection) -> Iterator[str]:
    """Yield the lines that list a collection's datasets, and what is left out."""
    from nextscale.jobs.ingest.sources.survey.reading_report import describe_doubts, format_left_out

    families = {member.family for member, _ in collection.members}
    yield printable(f"{collection.folder}: {len(families)} families")
    yield ""
    for member, seen in collection.members:
        yield from map(printable, _format_member(member, seen))
        yield from (printable(f"  {line}") for line in describe_doubts(collection, member))
    if collection.left_out:
        yield "\nleft out:"
        yield from map(printable, format_left_out(collection.left_out))
    if any(member.role for member, _ in collection.members):
        yield _TO_OVERRIDE
    yield "\nTo see the records of one subfolder, or why it is left out, inspect that subfolder."


def describe_collection(collection: Collection, command: str) -> dict[str, Any]:
    """Return the fields that `--json` adds for a collection, given the command that trains on it."""
    datasets = [
        {
            "name": member.name,
            "family": member.family,
            "source": member.source,
            "found": str(member.found),
            "also_found": [str(find) for find in member.proposal.others],
            "also_read": member.coverage.also_read,
            "left_out": member.coverage.left_out,
            "family_reason": member.role and member.role.reason,
        }
        | asdict(seen)
        for member, seen in collection.members
    ]
    return {
        "datasets": datasets,
        "left_out": collection.left_out,
        "unified_command": command,
    }


def describe_records(family: str, seen: Preview) -> str:
    """Summarise a sample in one line: the number of records, how many have a text, and their problems."""
    total = f"at least {seen.sampled:,}" if seen.records is None else f"{seen.records:,}"
    sample = "" if seen.records == seen.sampled else f"of {seen.sampled:,} that were read, "
    problems = "".join(f", {number:,} {reason}" for reason, number in seen.problems.items())
    text = SOURCE_SPECS[family].text_label
    return f"records: {total}; {sample}{seen.captioned:,} with {text}{problems}"


def _format_member(member: Member, seen: Preview) -> Iterator[str]:
    reason = f", because {member.role.reason}" if member.role else ""
    yield f"{member.name}/: {member.found}; kind {member.setting.kind}, family {member.family}{reason}"
    yield f"  {describe_records(member.family, seen)}"
    yield from (f"  {line}" for line in member.coverage.lines())
