"""Find what a proposed source may misread without any error: its guesses, and the columns that it ignores."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice

from nextscale.jobs.ingest.sources.layouts.pair_names import is_pattern
from nextscale.jobs.ingest.sources.mapped.cells import holds_image, list_columns, top_column
from nextscale.jobs.ingest.sources.read import sample_cells
from nextscale.jobs.ingest.sources.settings import (
    AnyTableSource,
    DialogueTableSource,
    EditTableSource,
    PairsSource,
    Splits,
    TableSource,
    as_names,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.proposal import Proposal
from nextscale.jobs.ingest.sources.survey.setting import Setting, set_option

_MEANINGFUL = re.compile(
    r"choice|option|hint|context|label|tag$|rating|score|quality|assess|vote|rank|chosen|reject|prefer|correct|"
    r"valid|flag|nsfw|unsafe|watermark|filter|split|mask|audio|video",
    re.IGNORECASE,
)
"""The pattern of the names of columns that can change a record's meaning, or say that it is bad."""

_ROWS, _SHARDS = 10, 4


def list_guesses(proposal: Proposal, setting: Setting) -> Iterator[str]:
    """Yield a sentence for each proposed setting that rests on names alone, and say how to change it."""
    source, proposed = setting.source, proposal.settings
    if proposal.found is None or proposal.found.contents.is_certain:
        return
    if isinstance(source, EditTableSource) and source.columns.after == proposed.get("columns", {}).get(
        "after"
    ):
        columns = source.columns.model_dump(exclude_none=True)
        before, swapped = _swap(as_names(source.columns.before), source.columns.after)
        option = set_option("columns", columns | {"before": swapped, "after": before})
        yield _describe_direction("column names alone", before, source.columns.after, option)
    if isinstance(source, PairsSource) and source.outputs == proposed.get("outputs"):
        before, swapped = _swap(as_names(source.inputs), source.outputs)
        option = f"{set_option('inputs', swapped)} {set_option('outputs', before)}"
        basis = f"{'file' if is_pattern(before) else 'folder'} names alone"
        if proposal.found.contents.is_likely:
            basis = "the names and the places of the texts"
        yield _describe_direction(basis, before, source.outputs, option)
    if isinstance(source, DialogueTableSource) and source.columns.choices:
        yield "an answer that is a number is taken to count the choices from 0; check that in the examples"


def list_unused_columns(setting: Setting, shards: Sequence[Shard]) -> list[str]:
    """Return the columns that a source ignores although they may matter, such as ratings or images."""
    source = setting.source
    used = [*source.where, *(source.columns.names() if isinstance(source, AnyTableSource) else ())]
    used += [value for key, value in source if key.endswith(("_column", "_key")) and isinstance(value, str)]
    used += as_names(source.splits.column) if isinstance(source.splits, Splits) else ()
    if setting.kind == "pages":  # Front matter has keys such as `sidebar_label`, which mean nothing here.
        return []
    found: dict[str, None] = {}
    for shard in shards[:: 1 + len(shards) // _SHARDS]:
        for cells in islice(sample_cells(source, shard), _ROWS):
            taken = {top_column(cells, name) for name in used}
            has_images = isinstance(source, TableSource)
            found |= {
                name: None
                for name in list_columns({name: value for name, value in cells.items() if name not in taken})
                if _MEANINGFUL.search(name) or (has_images and holds_image(cells.get(name)))
            }
    return [name for name in found if not any(other.startswith(f"{name}.") for other in found)]


def _swap(inputs: Sequence[str], output: str) -> tuple[str, str | list[str]]:
    """Return the first input, and the inputs with the output in its place."""
    return inputs[0], [output, *inputs[1:]] if inputs[1:] else output


def _describe_direction(basis: str, before: str, after: str, option: str) -> str:
    return (
        f"the direction of the edits comes from {basis}: {before!r} is taken as the input, and "
        f"{after!r} as the result. To swap them: {option}"
    )
