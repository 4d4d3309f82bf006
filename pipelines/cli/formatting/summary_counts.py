"""Print the record counts of a run's summary: one line, or a row for each family or flow of records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, get_args

from rich.markup import escape

from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.outputs.document import REDACTED
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.infra.outputs.tally import Tally
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.pipelines.api.console import COUNTS, make_console, start_table
from nextscale.pipelines.workspace.data.dataset import Dataset, find_datasets, subtract_restored, sum_counts
from nextscale.pipelines.workspace.data.flows import Flow, Origin, describe_forgotten, find_flows
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder

if TYPE_CHECKING:
    from nextscale.assets.job_asset import JobAsset
    from nextscale.pipelines.api.build import RunResult

_RARE = ("restored", "forgotten", "pending")
"""The counts that get a column only if one of them is not zero. Restored records are among the kept."""
_MAX_REASON_LINES = 2
"""The number of flows with rejected records up to which the brief table is followed by all their reasons."""


@dataclass(frozen=True)
class _Row:
    flow: Flow
    last: str
    """The key of the last stage that is counted."""
    tally: Tally


@dataclass(frozen=True)
class _Family:
    dataset: Dataset
    tally: Tally
    earlier: list[_Row]
    """The flows from whose records the dataset's records were made, such as the images of pairs."""
    own: list[_Row]


def print_counts(made: RunResult, assets: Collection[JobAsset], verbose: bool) -> None:
    """Print how many records a run kept and rejected, over all partitions.

    Several families get one row each. With a single family, or with `verbose`, every flow gets a row, and
    every rejection reason is listed.
    """
    counts = sum_counts(made.outputs)
    families = _count_families(made, assets)
    rows = [row for one in families.values() for row in (*one.earlier, *one.own)]
    if not rows:
        return
    is_partial = any(flow.stages[-1] not in counts for one in families.values() for flow in one.dataset.flows)
    lines = _print_flows(rows) if verbose or len(families) == 1 else _print_families(families, is_partial)
    for line in filter(None, [*lines, _describe_redacted(made, assets), describe_forgotten(made.home)]):
        make_console().print(escape(printable(line)))


def describe_counts(made: RunResult, assets: Collection[JobAsset]) -> Iterator[str]:
    """Yield one line with the records that each family kept, and lines on redacted and forgotten ones."""
    parts = []
    for family, one in _count_families(made, assets).items():
        errored = one.tally.errored + sum(row.tally.errored for row in one.earlier)
        total, _ = subtract_restored(one.tally)
        parts.append(f"{family} {one.tally.kept:,} of {total:,}{f' ({errored:,} errored)' * bool(errored)}")
    if parts:
        yield f"records kept: {', '.join(parts)}"
        yield from filter(None, [_describe_redacted(made, assets), describe_forgotten(made.home)])


def _describe_redacted(made: RunResult, assets: Iterable[JobAsset]) -> str:
    """Return a line with the number of e-mail addresses that each family has lost, or "" if none has."""
    curated = (one for one in assets if one.group.startswith("curation") and not one.corrects)
    keys = {one.key for one in curated if isinstance(one.settings(made.recipe, None), Redacting)}
    counts = Counter[str]()
    for output in made.outputs if made.recipe.curation.redact else ():
        if output.asset in keys and (manifest := find_manifest(output.folder)):
            counts[output.asset.partition("/")[0]] += manifest.metadata.get(REDACTED, 0)
    parts = [f"{family} {number:,}" for family, number in counts.items() if number]
    return f"e-mail addresses redacted: {', '.join(parts)}" if parts else ""


def _count_families(made: RunResult, assets: Iterable[JobAsset]) -> dict[str, _Family]:
    """Return the counts of each family of which a run has counted any records."""
    counts, families = sum_counts(made.outputs), {}
    for family, dataset in find_datasets(assets).items():
        rows = [_Row(flow, *found) for flow in find_flows(dataset.stages) if (found := flow.tally(counts))]
        if rows and not (family == BASE_FAMILY and has_placeholder(made.recipe)):
            # Until the pairs of a source's images exist, the images are counted.
            own = [row for row in rows if row.flow in dataset.flows] or rows[-1:]
            earlier = [row for row in rows if row not in own]
            families[family] = _Family(dataset, dataset.tally(counts) or own[0].tally, earlier, own)
    return families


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


def _print_families(families: Mapping[str, _Family], is_partial: bool) -> list[str]:
    """Print a table with a row for each family, and return the lines on what the table does not show.

    If curation `is_partial`, the table names the last stage that each row counts.
    """
    notes = [_describe_earlier(row, one.own[0]) for one in families.values() for row in one.earlier]
    rows = [row for one in families.values() for row in (*one.earlier, *one.own)]
    tallies = {family: one.tally for family, one in families.items()}
    rare = _find_rare_counts(list(tallies.values()))
    table = start_table(("data",), (*COUNTS, *rare), ("unit", "up to" if is_partial else "main reason"))
    for family, own in ((family, one.own) for family, one in families.items()):
        units, reason = {row.flow.unit for row in own}, next(iter(tallies[family].rejected), "")
        reason = reason if subtract_restored(tallies[family])[1] else ""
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
        restored = f"; corrections have kept {tally.restored:,} of them" * bool(tally.restored)
        yield f"rejected {origin}{family}{flow.unit}: {tally.describe_reasons()}{restored}"


def _find_rare_counts(tallies: Sequence[Tally]) -> list[str]:
    return [name for name in _RARE if any(getattr(one, name) for one in tallies)]


def _format_numbers(tally: Tally, rare: Sequence[str]) -> list[str]:
    total, rejected = subtract_restored(tally)
    numbers = [total, tally.kept, rejected, tally.errored]
    return [f"{number:,}" for number in (*numbers, *(getattr(tally, name) for name in rare))]
