"""Choose the held-out side of a stage, once for each group of copies and across all families.

1. A hash of each document's lead makes some documents *candidates*, and so does a validation split. What the
   model's ancestors have held out is a candidate too.
2. All documents are searched for copies of the candidates' targets.
3. The first document of each group of copies decides for the group, so a large group is no more likely to be
   held out than a single image.
4. A group is dropped if the model's ancestors have trained on one of its targets.
5. `scarce_families.py` adds groups to small families.

`Sides` in `inputs.py` then keeps every copy of a held-out target out of the training packs. The job's process
holds only the candidates and their copies. `contents.py` defines the terms.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.outputs.manifest import _read_manifests
from nextscale.jobs.curate.content_index import SCHEMA, tabulate_keys
from nextscale.jobs.curate.split_copies import CONTENTS, list_measures
from nextscale.jobs.pack.contents import Mask, join_tables
from nextscale.jobs.pack.find_copies import (
    LINKS,
    TARGETS,
    Drawing,
    collect_targets,
    collect_test_copies,
    collect_tests,
    find_trained,
    link_documents,
    read_results,
    write_work_table,
)
from nextscale.jobs.pack.inputs import Sides, TokenFile, group
from nextscale.jobs.pack.records import Keys
from nextscale.jobs.pack.scarce_families import SmallFamily, choose_further_leads
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.pack.steps import Steps
from nextscale.jobs.pack.stored_sides import (
    FROM_SPLIT,
    FURTHER,
    HELD_OUT_CONTENTS,
    HELD_OUT_SCHEMA,
    IS_SIGNED,
    list_trained_files,
    read_held_out,
)

_TEST_FILES_PER_UNIT = 256
_TRAINED_FILES_PER_UNIT = 16


@dataclass(frozen=True)
class Precedents:
    """The finished outputs that bind the held-out side of a stage."""

    earlier_stages: Sequence[str] = ()
    """The packs of the recipe's earlier stages, in order."""
    ancestors: Sequence[str] = ()
    """The packs behind the checkpoints that this stage, or an earlier one, goes on from."""
    measured: Sequence[str] = ()
    """The outputs of all measuring stages, if any of them has records of a test split."""

    @property
    def packs(self) -> list[str]:
        """The folders of all packs that the model has been trained on before this stage."""
        return list(dict.fromkeys([*self.earlier_stages, *self.ancestors]))


@dataclass(frozen=True)
class SideChooser:
    """The steps that choose the held-out side of one packing."""

    steps: Steps
    units: Sequence[tuple[TokenFile, ...]]
    packing: Packing
    seed: int
    precedents: Precedents = Precedents()
    small: Mapping[str, SmallFamily] = field(default_factory=dict)

    def choose(self) -> Sides:
        """Run the steps, publish the held-out targets, and return the result."""
        output, share = self.steps.output, self.packing.held_out
        draws_signed = all(one.metadata.get(IS_SIGNED) for one in _read_manifests(self.precedents.packs))
        drawing = Drawing(share, self.seed, draws_signed)
        reserves = [lead for one in self.small.values() for lead in one.list_reserves(drawing)]
        own, is_signed = self._collect("draw", drawing, np.array(reserves, np.uint64))
        targets = pa.concat_tables([own, self._read_inherited()])
        links = self._link(drawing, targets)
        copies = links.filter(links["is_target"])
        if len(others := np.setdiff1d(copies["other"].to_numpy(), own["lead"].to_numpy())):
            more, _ = self._collect("copies", drawing, others)
            # These documents are no candidates, so their draws are not below the share.
            targets = pa.concat_tables([targets, more])
        trained = self._find_trained(targets)
        winners = _choose_winners(targets, copies, share)
        winners = winners.filter(~_is_in(winners["lead"], trained))
        further = choose_further_leads(
            self.small, drawing, self.packing.min_held_out, winners["lead"].to_numpy(), links, trained
        )
        winners = pa.concat_tables(
            [winners, pa.table([further, np.full(len(further), FURTHER)], winners.schema)]
        )
        followers = copies.select(["lead", "other"]).join(winners, "lead", join_type="inner")
        leads = pa.concat_tables(
            [winners, followers.select(["other", "draw"]).rename_columns(["lead", "draw"])]
        )
        leads = _find_lowest(leads.filter(~_is_in(leads["lead"], trained)), ["draw"])
        held_out = _drop_repeats(targets.drop_columns("draw").join(leads, "lead", join_type="inner"))
        entry = output.publish_table(HELD_OUT_CONTENTS, held_out)
        return Sides(output.uri, entry, self._collect_tests(), is_signed)

    def _collect(self, step: str, drawing: Drawing, leads: Keys) -> tuple[pa.Table, bool]:
        """Return the targets of some leads, and whether all token files are signed."""
        output = self.steps.output
        uri = write_work_table(output, f"{step}-leads", tabulate_keys(leads))
        work = partial(collect_targets, output=output, drawing=drawing, leads=uri, is_first=step == "draw")
        receipts = self.steps.do(step, self.units, work)
        return read_results(output, receipts, TARGETS), all(one.metadata["is_signed"] for one in receipts)

    def _read_inherited(self) -> pa.Table:
        """Read the targets that earlier packs have held out, and that this stage's settings hold out too."""
        holds_out = self.packing.held_out or self.packing.min_held_out
        tables = []
        for packs in self.precedents.packs:
            table = read_held_out(packs)
            is_kept = pc.less(table["draw"], self.packing.held_out if holds_out else FURTHER)
            # Since an ancestor was trained, the user may have moved validation data to the training split.
            if packs not in self.precedents.earlier_stages:
                is_kept = pc.and_(is_kept, pc.not_equal(table["draw"], FROM_SPLIT))
            tables.append(table.filter(is_kept))
        table = join_tables(tables, HELD_OUT_SCHEMA)
        return table.append_column("rank", pa.array(np.full(len(table), _INHERITED)))

    def _link(self, drawing: Drawing, targets: pa.Table) -> pa.Table:
        if not len(targets):
            return LINKS.empty_table()
        output = self.steps.output
        uri = write_work_table(output, "link-targets", _drop_repeats(targets))
        work = partial(link_documents, output=output, drawing=drawing, targets=uri)
        return read_results(output, self.steps.do("link", self.units, work), LINKS)

    def _find_trained(self, targets: pa.Table) -> Keys:
        """Return the leads that have a target on the training side of earlier packs."""
        files = [uri for packs in self.precedents.packs for uri in list_trained_files(packs)]
        if not (files and len(targets)):
            return np.empty(0, np.uint64)
        output = self.steps.output
        uri = write_work_table(output, "ancestors-targets", _drop_repeats(targets))
        units = group(files, lambda _: 1, _TRAINED_FILES_PER_UNIT)
        receipts = self.steps.do("ancestors", units, partial(find_trained, output=output, targets=uri))
        return np.asarray(read_results(output, receipts, pa.schema([("lead", pa.uint64())]))["lead"])

    def _collect_tests(self) -> str | None:
        """Write the contents of all test records and their copies to one file, and return its URI, if any."""
        output, files = self.steps.output, list_measures(self.precedents.measured)
        if not files:
            return None
        units = group(files, lambda _: 1, _TEST_FILES_PER_UNIT)
        receipts = self.steps.do("tests", units, partial(collect_tests, output=output))
        tests = read_results(output, receipts, CONTENTS)
        work = partial(collect_test_copies, output=output, tests=write_work_table(output, "tests", tests))
        copies = read_results(output, self.steps.do("test-copies", units, work), SCHEMA)
        return write_work_table(output, "test-contents", join_tables([tests, copies], SCHEMA))


_INHERITED = -2
"""The rank of the targets that earlier packs have held out. No document of this stage outranks them."""


def _choose_winners(targets: pa.Table, copies: pa.Table, share: float) -> pa.Table:
    """Return the `lead` and `draw` of the candidates that no copy on the training side outranks."""
    candidates = _find_lowest(targets.filter(pc.less(targets["draw"], share)), ["draw", "rank"])
    pairs = copies.join(candidates, "lead", join_type="inner", right_suffix="_of_lead")
    lead, other, rank, lead_rank = (
        pairs[name].to_numpy() for name in ("lead", "other", "rank", "rank_of_lead")
    )
    is_outranked = (rank < lead_rank) | ((rank == lead_rank) & (other < lead))
    is_by_hash = pairs["draw_of_lead"].to_numpy() >= 0
    losers = lead[is_outranked & is_by_hash & (pairs["draw"].to_numpy() >= share)]
    return candidates.filter(~_is_in(candidates["lead"], losers)).select(["lead", "draw"])


def _find_lowest(table: pa.Table, names: Sequence[str]) -> pa.Table:
    """Return one row for each lead, with the lowest value of each of the named columns."""
    lowest = table.group_by("lead").aggregate([(name, "min") for name in names])
    return lowest.select(["lead", *(f"{name}_min" for name in names)]).rename_columns(["lead", *names])


def _drop_repeats(targets: pa.Table) -> pa.Table:
    """Return the targets in `HELD_OUT_SCHEMA`, sorted and with one row for each lead and key."""
    targets = targets.select(HELD_OUT_SCHEMA.names)
    targets = targets.sort_by([(name, "ascending") for name in ("lead", "key", "signature", "draw")])
    leads, keys = targets["lead"].to_numpy(), targets["key"].to_numpy()
    is_first = np.ones(len(targets), bool)
    is_first[1:] = (leads[1:] != leads[:-1]) | (keys[1:] != keys[:-1])
    return targets.filter(is_first).combine_chunks()


def _is_in(column: pa.ChunkedArray, keys: Keys) -> Mask:
    return np.isin(column.to_numpy(), keys)
