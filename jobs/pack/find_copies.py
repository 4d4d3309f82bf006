"""The work units that `sides.py` runs over all token files, and over the packs of a model's ancestors.

Each unit holds one file at a time, besides the targets that may be held out.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, Receipt, read_table
from nextscale.infra.outputs.splits import NEAR_VALIDATION, TEST, TRAIN, VALIDATION
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.content_index import SCHEMA, ContentIndex
from nextscale.jobs.curate.split_copies import CONTENTS, iter_copies, read_split_contents
from nextscale.jobs.pack.contents import Documents, draw_fractions, join_tables
from nextscale.jobs.pack.exchange import work_file
from nextscale.jobs.pack.inputs import TokenFile, open_tokens
from nextscale.jobs.pack.records import FAMILIES, Floats, Ints, Keys
from nextscale.jobs.pack.steps import receipt
from nextscale.jobs.pack.stored_sides import FROM_SPLIT, HELD_OUT_SCHEMA, read_trained

TARGETS = pa.schema([*HELD_OUT_SCHEMA, ("rank", pa.int64())])
"""The columns of the targets that may be held out. `draw` and `rank` are those of the target's document."""

LINKS = pa.schema(
    [
        ("lead", pa.uint64()),  # the lead of a target that may be held out
        ("document", pa.uint64()),  # a number for a document that has a copy of that target
        ("other", pa.uint64()),  # that document's lead
        ("is_target", pa.bool_()),  # whether the copy is a target too
        ("draw", pa.float64()),
        ("rank", pa.int64()),
    ]
)
"""The columns of the pairs of a lead and a document that shows one of the lead's targets."""


@dataclass(frozen=True)
class Drawing:
    """The rule by which a document is a candidate for the held-out set, whatever its copies are."""

    share: float
    seed: int
    draws_signed: bool = True
    """False if an ancestor's packs know only ids. A new id may then be a trained image with a new caption."""

    def draw(self, documents: Documents) -> Floats:
        """Return a number for each document, which is below `share` if the document is a candidate."""
        draws_N = draw_fractions(documents.leads_N, self.seed)
        is_settled_N = documents.in_split(TRAIN, NEAR_VALIDATION)
        draws_N[is_settled_N | (documents.is_signed and not self.draws_signed)] = np.inf
        draws_N[documents.in_split(VALIDATION)] = FROM_SPLIT
        return draws_N


def write_work_table(output: Output, name: str, table: pa.Table) -> str:
    """Write a table as an intermediate file, and return its URI."""
    output.publish_table(work_file(f"{name}.parquet"), table)
    return storage.join(output.uri, work_file(f"{name}.parquet"))


def read_results(output: Output, receipts: Sequence[Receipt], schema: pa.Schema) -> pa.Table:
    """Concatenate the tables that the units of a step have written."""
    uris = (storage.join(output.uri, work_file(f"{one.unit}.parquet")) for one in receipts)
    return join_tables(map(read_table, uris), schema)


def number_documents(file: TokenFile, rows: Ints) -> Keys:
    """Return a number for each row of a token file that is unique among the stage's files."""
    return (rows + (file.number << 32)).astype(np.uint64)


def collect_targets(
    unit: Unit[tuple[TokenFile, ...]], output: Output, drawing: Drawing, leads: str, is_first: bool
) -> Receipt:
    """Write the targets of the documents whose lead is in the file `leads`.

    If `is_first`, those of the candidates are written too.
    """
    wanted, found, is_signed = ContentIndex(read_table(leads)), [], True
    for file in unit.payload:
        with open_tokens(file) as (_, documents):
            draws_N, leads_N = drawing.draw(documents), documents.leads_N
        is_chosen_N = (draws_N < drawing.share) & is_first
        is_chosen_N[wanted.match(pa.table({"key": leads_N}))[1]] = True
        targets = documents.select_contents(is_chosen_N, only_targets=True)
        rows = targets["row"].to_numpy()
        columns = [leads_N[rows], draws_N[rows], _rank(file, documents)[rows]]
        found.append(pa.table([*targets.select(SCHEMA.names).columns, *columns], schema=TARGETS))
        is_signed &= documents.is_signed or not file.rows
    write_work_table(output, unit.name, join_tables(found, TARGETS))
    return receipt(unit.name, is_signed=is_signed)


def link_documents(
    unit: Unit[tuple[TokenFile, ...]], output: Output, drawing: Drawing, targets: str
) -> Receipt:
    """Write the `LINKS` of the documents that have a copy of any target in the file `targets`."""
    table = read_table(targets)
    index, leads, found = ContentIndex(table), table["lead"].to_numpy(), []
    for file in unit.payload:
        with open_tokens(file) as (_, documents):
            own, theirs = index.match(documents.contents)
        rows, is_target = (documents.contents[name].to_numpy()[theirs] for name in ("row", "is_target"))
        columns = [leads[own], number_documents(file, rows), documents.leads_N[rows], is_target]
        columns += [drawing.draw(documents)[rows], _rank(file, documents)[rows]]
        links = pa.table(columns, schema=LINKS)
        found.append(links.group_by(LINKS.names, use_threads=False).aggregate([]))
    write_work_table(output, unit.name, join_tables(found, LINKS))
    return receipt(unit.name)


def _rank(file: TokenFile, documents: Documents) -> Ints:
    """Return each document's rank. Among copies, the lowest rank decides on the side."""
    return np.where(documents.in_split(TRAIN), -1, FAMILIES.index(file.family or FAMILIES[0]))


def find_trained(unit: Unit[tuple[str, ...]], output: Output, targets: str) -> Receipt:
    """Write the leads of those `targets` that have a copy in some files of the ancestors' training side."""
    table = read_table(targets)
    index = ContentIndex(table)
    rows = np.concatenate([index.match(read_trained(uri))[0] for uri in unit.payload])
    write_work_table(output, unit.name, pa.table({"lead": np.unique(table["lead"].to_numpy()[rows])}))
    return receipt(unit.name)


def collect_tests(unit: Unit[tuple[str, ...]], output: Output) -> Receipt:
    """Write the contents of the test records in some files of measures."""
    tables = (read_split_contents(uri, TEST) for uri in unit.payload)
    write_work_table(output, unit.name, join_tables(tables, CONTENTS))
    return receipt(unit.name)


def collect_test_copies(unit: Unit[tuple[str, ...]], output: Output, tests: str) -> Receipt:
    """Write the contents of the records in some files of measures that copy a record in the file `tests`.

    The signatures in token files cannot show that an image is a crop, or that two clips have the same frames.
    """
    tables = (contents for contents, _ in iter_copies(unit.payload, read_table(tests)))
    write_work_table(output, unit.name, join_tables(tables, SCHEMA))
    return receipt(unit.name)
