"""Print the record counts of a run's summary: one line, or a row for each family or flow of records."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, get_args

from rich.markup import escape

from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.tally import Tally
from nextscale.infra.system.terminal_text import printable
from nextscale.pipelines.api.console import COUNTS, make_console, start_table
from nextscale.pipelines.workspace.data.flows import Flow, Origin, describe_forgotten, find_flows
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder

if TYPE_CHECKING:
    from nextscale.assets.job_asset import JobAsset
    from nextscale.pipelines.api.build import RunResult

_RARE = ("restored", "forgotten", "pending")
"""The counts that get a column only if one of them is not zero."""
_MAX_REASON_LINES = 2
"""The number of flows with rejected records up to which the brief table is followed by all their reasons."""


@dataclass(frozen=True)
class _Row:
    flow: Flow
    last: str
    """The key of the last stage that is counted."""
    tally: Tally


def print_counts(made: RunResult, assets: Iterable[JobAsset], verbose: bool) -> None:
    """Print how many records a run kept and rejected, over all partitions.

    Several families get one row each. With a single family, or with `verbose`, every flow gets a row, and
    every rejection reason is listed.
    """
    counts, flows, rows = _count_flows(made, assets)
    if not rows:
        return
    families = {row.flow.family for row in rows}
    is_partial = any(one.stages[-1] not in counts for one in flows if one.family in families)
    lines = _print_flows(rows) if verbose or len(families) == 1 else _print_families(rows, is_partial)
    for line in filter(None, [*lines, describe_forgotten(made.home)]):
        make_console().print(escape(printable(line)))


def describe_counts(made: RunResult, assets: Iterable[JobAsset]) -> Iterator[str]:
    """Yield one line with the records that each family kept, and a line on forgotten records if any."""
    *_, rows = _count_flows(made, assets)
    parts = []
    for family in dict.fromkeys(row.flow.family for row in rows):
        earlier, own = _split_flows(rows, family)
        tally = _add_flows(own)
        errored = tally.errored + sum(row.tally.errored for row in earlier)
        parts.append(f"{family} {tally.kept:,} of {tally.total:,}{f' ({errored:,} errored)' * bool(errored)}")
    if parts:
        yield from filter(None, [f"records kept: {', '.join(parts)}", describe_forgotten(made.home)])


def _count_flows(
    made: RunResult, assets: Iterable[JobAsset]
) -> tuple[dict[str, Counts], list[Flow], list[_Row]]:
    """Return a run's counts by asset, the recipe's flows, and a row for each flow that the run counted."""
    counts = defaultdict[str, Counts](Counts)
    for one in made.outputs:
        counts[one.asset] += one.counts
    flows = [
        one for one in find_flows(assets) if not (one.family == BASE_FAMILY and has_placeholder(made.recipe))
    ]
    return counts, flows, [_Row(flow, *found) for flow in flows if (found := flow.tally(counts))]


def _split_flows(rows: Sequence[_Row], family: str) -> tuple[list[_Row], list[_Row]]:
    """Split a family's rows into the earlier flows of its source, and the flows that count its records.

    A later flow of the source counts what was made of earlier records, such as pairs of images.
    """
    own = [row for row in rows if row.flow.family == family]
    earlier = [row for row in own if row.flow.origin == "source"][:-1]
    return earlier, own[len(earlier) :]


def _print_flows(rows: Sequence[_Row]) -> list[str]:
    """Print a table with a row for each flow, and return the lines that list all rejection reasons."""
    rows = sorted(rows, key=lambda row: get_args(Origin).index(row.flow.origin))
    rare = _find_rare_counts([row.tally for row in rows])
    table, origin = start_table(("source",), (*COUNTS, *rare), ("unit", "up to")), "source"
    for row in rows:
        if row.flow.origin != origin:
            table.add_row(origin := row.flow.origin, style="bold")
        table.add_row(row.flow.family, *_format_numbers(row.tally, rare), row.flow.unit, row.last)
    make_console().print(table)
    return list(_list_reasons(rows))


def _print_families(rows: Sequence[_Row], is_partial: bool) -> list[str]:
    """Print a table with a row for each family, and return the lines on what the table does not show.

    If curation `is_partial`, the table names the last stage that each row counts.
    """
    families: dict[str, list[_Row]] = {}
    notes: list[str] = []
    for family in dict.fromkeys(row.flow.family for row in rows):
        earlier, families[family] = _split_flows(rows, family)
        notes += [_describe_earlier(row, families[family][0]) for row in earlier]
    tallies = {family: _add_flows(own) for family, own in families.items()}
    rare = _find_rare_counts(list(tallies.values()))
    table = start_table(("data",), (*COUNTS, *rare), ("unit", "up to" if is_partial else "main reason"))
    for family, own in families.items():
        units, reason = {row.flow.unit for row in own}, next(iter(tallies[family].rejected), "")
        last = own[-1].last if is_partial else escape(printable(reason))
        table.add_row(
            family,
            *_format_numbers(tallies[family], rare),
            units.pop() if len(units) == 1 else "records",
            last,
        )
    make_console().print(table)
    rejecting = [row for row in rows if row.tally.rejected]
    if is_partial or len(rejecting) <= _MAX_REASON_LINES:
        return [*notes, *_list_reasons(rejecting)]
    return notes


def _add_flows(rows: Sequence[_Row]) -> Tally:
    """Add up a family's flows. A flow that combines the others receives their records, and adds none."""
    parts = [row.tally for row in rows if row.flow.origin != "combined"]
    offered = sum(one.kept for one in parts)
    # A combined flow with more records than it was offered is left from earlier data.
    combined = [row.tally for row in rows if row.flow.origin == "combined" and row.tally.total <= offered]
    every = [*parts, *combined]
    unread = offered - sum(one.total for one in combined) if combined else 0
    return Tally(
        total=sum(one.total for one in parts),
        kept=sum(one.kept for one in combined or parts),
        rejected=dict(sum((Counter(one.rejected) for one in every), Counter[str]()).most_common()),
        errored=sum(one.errored for one in every),
        forgotten=sum(one.forgotten for one in every),
        pending=sum(one.pending for one in every) + unread,
        restored=sum(one.restored for one in every),
    )


def _describe_earlier(earlier: _Row, later: _Row) -> str:
    tally = earlier.tally
    counts = {"rejected": sum(tally.rejected.values()), "errored": tally.errored}
    counts |= {name: getattr(tally, name) for name in _RARE}
    others = ", ".join(f"{number:,} {name}" for name, number in counts.items() if number)
    made_from = (
        f"{tally.kept:,} of {tally.total:,} {earlier.flow.unit} ({others})"
        if others
        else f"{tally.total:,} {earlier.flow.unit}"
    )
    return f"the {later.flow.family} {later.flow.unit} come from {made_from}"


def _list_reasons(rows: Iterable[_Row]) -> Iterator[str]:
    for flow, tally in ((row.flow, row.tally) for row in rows if row.tally.rejected):
        origin = "" if flow.origin == "source" else f"{flow.origin} "
        family = "" if flow.unit == f"{flow.family}s" else f"{flow.family} "
        yield f"rejected {origin}{family}{flow.unit}: {tally.describe_reasons()}"


def _find_rare_counts(tallies: Sequence[Tally]) -> list[str]:
    return [name for name in _RARE if any(getattr(one, name) for one in tallies)]


def _format_numbers(tally: Tally, rare: Sequence[str]) -> list[str]:
    numbers = [tally.total, tally.kept, sum(tally.rejected.values()), tally.errored]
    return [f"{number:,}" for number in (*numbers, *(getattr(tally, name) for name in rare))]
