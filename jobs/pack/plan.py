"""Plan a packing: assign every document to a pack, window by window, without reading its tokens.

Planning runs these steps:

- `sides.py` chooses the held-out documents.
- `scatter` divides the documents of the token files into windows.
- `measure` sorts each window and rejects the documents that cannot be packed.
- The mixture's weights determine how much of each portion is used.
- `assign` distributes each window's documents over packs.
- `list_documents` writes the catalogue.

The number of windows depends only on the data. Neither the number of workers nor the division of files into
work units affects the result.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np
import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.families import TEXT_ONLY
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import Output, Receipt, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.pack.assign import _STEP, FILES, FORGOTTEN, assign
from nextscale.jobs.pack.catalogue import list_documents
from nextscale.jobs.pack.exchange import publish_chunks, work_file
from nextscale.jobs.pack.inputs import Choice, Sides, TokenFile, group
from nextscale.jobs.pack.long_texts import TextCutter
from nextscale.jobs.pack.measure import measure
from nextscale.jobs.pack.mixture import (
    Cut,
    available_tokens,
    cap_tokens,
    choose_tokens,
    cost_per_token,
    describe_usage,
    make_cut,
    rebalance,
)
from nextscale.jobs.pack.packers import Limits
from nextscale.jobs.pack.portions import Mixture
from nextscale.jobs.pack.records import MEASURE, SCATTER, Cost, Ints
from nextscale.jobs.pack.scarce_families import find_left_out, read_small_families
from nextscale.jobs.pack.scatter import UNIT_DOCUMENTS, scatter
from nextscale.jobs.pack.settings import LEFT_OUT as FAMILIES_LEFT_OUT
from nextscale.jobs.pack.settings import Packing, Rebalancing, Usage
from nextscale.jobs.pack.sides import Precedents, SideChooser
from nextscale.jobs.pack.split import FIRST_PACKS, UNIT_BYTES
from nextscale.jobs.pack.steps import Context, Steps

WINDOW_DOCUMENTS = 1 << 18
"""The maximum mean number of documents in a window, a random subset that one worker plans on its own.

It bounds a worker's memory to about 100 MB.
"""

_SHORT_DOCUMENT_TOKENS = 128
"""The length of a short document, from which the most documents in limited packs are estimated."""

LEFT_OUT = 0.1
"""The fraction of the available tokens that a mixture may leave unused before a warning is logged."""

HELD_OUT_DOCUMENTS = 8192
"""The number of held-out documents that is enough to measure the validation loss.

Once there are that many, further windows pack no held-out documents. They do not train on them either,
because a stage with fewer documents would hold them out.
"""


@dataclass(frozen=True)
class Request:
    """The inputs and settings from which a packing is planned."""

    files: Sequence[TokenFile]
    documents: Mapping[str, int]
    """The number of documents per family, according to the manifests."""
    packing: Packing
    mixture: Mixture
    cost: Cost
    seed: int
    forgotten: tuple[int, ...] = ()
    dialogue: str | None = None
    """The text tokenizer whose chat markers turn documents into dialogues, or None to pack them unchanged."""
    place: str = "packing"
    """The name by which error messages refer to this packing."""
    precedents: Precedents = field(default_factory=Precedents)
    rebalancing: Rebalancing | None = None
    stage: str = ""
    """The stage's name, which chooses the subset of the documents if there is a `packing.max_packs`."""
    cutter: TextCutter | None = None
    tokens: Mapping[str, int] = field(default_factory=dict)
    """The number of tokens per family, from which the number of pieces of long texts is estimated."""

    @property
    def choice(self) -> Choice:
        """The rules that select the documents to pack."""
        return Choice(self.mixture, self.seed, self.dialogue is not None, self.cutter)

    def estimate_rows(self, family: str, documents: int) -> int:
        """Estimate the number of rows that some documents of a family have after long texts are cut."""
        if not (self.cutter and family in TEXT_ONLY and documents):
            return documents
        mean_tokens = self.tokens.get(family, 0) / self.documents[family]
        return max(documents, int(documents * mean_tokens / self.cutter.max_piece))

    @property
    def most_copies(self) -> int:
        """An upper bound on the number of document copies in all packs, including repeats."""
        # This is exact only for documents of equal length, which is good enough for sizing the windows.
        rows = {family: self.estimate_rows(family, number) for family, number in self.documents.items()}
        if self.packing.repeat_scarce:
            weights = self.mixture.weights.values()
            documents = sum(rows.values())
            room = (self.packing.max_packs or math.inf) * self.packing.max_tokens / _SHORT_DOCUMENT_TOKENS
            return math.ceil(min(documents * sum(weights) / min(weights), max(documents, room)))
        often = dict.fromkeys(self.documents, 1)
        for name in self.mixture.weights:
            family = str(self.mixture[name].family)
            often[family] = max(often.get(family, 1), self.packing.repeats.get(name, 1))
        return sum(number * often[family] for family, number in rows.items())


@dataclass(frozen=True)
class Plan:
    """The result of planning a packing: its limits, its numbers of packs, and the receipts of its steps."""

    context: Context
    limits: Limits
    groups: list[tuple[TokenFile, ...]]
    packs: int
    """The number of training packs, including empty ones. Held-out packs are numbered after them."""
    held_out_packs: int
    scattered: list[Receipt]
    listed: list[Receipt]
    sides: Sides
    left_out: Mapping[str, str]
    """The reason why `packing.min_held_out` has left a family out of the mixture, by family."""
    usage: Usage | None = None
    """How the packs use each portion, if the request has `rebalancing`."""
    capped: float = 0
    """The fraction of the mixture's tokens that `packing.max_packs` leaves out."""


def choose_sides(request: Request, steps: Steps) -> tuple[Request, Sides, dict[str, str]]:
    """Choose the held-out documents, and apply `packing.min_held_out`.

    Returns:
        The request without the families that are left out, the sides, and the reason for each such family.

    Raises:
        UserError: no family is left.
    """
    packing, choice, precedents = request.packing, request.choice, request.precedents
    units = group(request.files, lambda file: file.rows, UNIT_DOCUMENTS)
    if not packing.min_held_out:
        return request, SideChooser(steps, units, packing, request.seed, precedents).choose(), {}
    small = read_small_families(request.files, request.documents, choice, packing.max_tokens)
    sides = SideChooser(steps, units, packing, request.seed, precedents, small).choose()
    earlier: dict[str, str] | None = {} if precedents.packs else None
    for packs in precedents.earlier_stages[-1:]:
        earlier = read_manifest(packs).metadata.get(FAMILIES_LEFT_OUT, {})
    left_out = find_left_out(small, request.documents, choice, sides, packing.max_tokens, earlier)
    mixture = request.mixture
    weights = {name: one for name, one in mixture.weights.items() if mixture[name].family not in left_out}
    if not weights:
        reasons = "; ".join(f"{family}: {why}" for family, why in left_out.items())
        fix = "Add data. To hold nothing out, set each stage's packing.min_held_out and packing.held_out to 0"
        raise UserError(f"no family is left to train on ({reasons})", request.place, fix)
    return replace(request, mixture=replace(mixture, weights=weights)), sides, left_out


def make_plan(request: Request, output: Output, report: Reporter, resources: Resources) -> Plan:
    """Assign all documents to packs, write the catalogue, and return the plan.

    Raises:
        UserError: a portion of the mixture has no documents, nothing can be packed, or there are too many
            packs.
    """
    packing, steps = request.packing, Steps(output, report, resources)
    request, sides, left_out = choose_sides(request, steps)
    units = group(request.files, lambda file: request.estimate_rows(file.family, file.rows), UNIT_DOCUMENTS)
    groups = group(request.files, lambda file: file.bytes, UNIT_BYTES)
    windows = range(max(1, -(-request.most_copies // WINDOW_DOCUMENTS)))
    context = Context(
        output,
        request.seed,
        packing.max_tokens,
        request.cost,
        len(windows),
        len(units),
        len(groups),
        tuple(request.mixture.weights),
        request.dialogue,
        request.stage if packing.max_packs else "",
    )
    # Store the label and the group of every token file, for the units that see records from all files.
    rows = [{"label": file.label, "group": n} for n, files in enumerate(groups) for file in files]
    schema = pa.schema([("label", pa.string()), ("group", pa.int64())])
    output.publish_table(work_file(FILES), pa.Table.from_pylist(rows, schema=schema))
    publish_chunks(output, FORGOTTEN, [np.array(request.forgotten, "<u8").tobytes()])
    scattered = steps.do(
        SCATTER, units, partial(scatter, context=context, choice=request.choice, sides=sides)
    )
    limits = _limits(request, scattered)
    # A document beyond `own` gets a pack of its own, and a document beyond `most` is not packed at all.
    own = Limits(limits.tokens, np.inf if packing.packer == "fixed_length" else limits.cost)
    most = own if packing.oversize == "reject" else Limits(limits.tokens, np.inf)
    steps.do(MEASURE, windows, partial(measure, context=context, limits=most))
    cuts, usage, capped = _cuts(request, context, report)
    work = partial(
        assign,
        context=context,
        limits=own,
        packer=packing.packer,
        cuts=cuts,
        held_out_windows=_held_out_windows(scattered, len(windows)),
    )
    assigned = steps.do(_STEP, windows, work)
    packs = [receipt.metadata["packs"] for receipt in assigned]
    held_out_packs = [receipt.metadata["held_out_packs"] for receipt in assigned]
    first_packs = np.cumsum([0, *packs, *held_out_packs])
    if first_packs[-1] > np.iinfo(np.int32).max:
        raise UserError(f"{first_packs[-1]} packs are too many to number", request.place, "Raise max_tokens")
    publish_chunks(output, FIRST_PACKS, [first_packs.astype("<i8").tobytes()])
    listed = steps.do("catalogue", windows, partial(list_documents, context=context, first_packs=first_packs))
    return Plan(
        context,
        limits,
        groups,
        sum(packs),
        sum(held_out_packs),
        scattered,
        listed,
        sides,
        left_out,
        usage,
        capped,
    )


def _limits(request: Request, scattered: Sequence[Receipt]) -> Limits:
    """Return a pack's limits: the token cap, and a budget of `fill` times the cost of a full average pack.

    Raises:
        UserError: a portion of the mixture has no document that fits into a pack.
    """
    totals: dict[str, Ints] = {}
    for receipt in scattered:
        for name, more in receipt.metadata["portions"].items():
            # The sums are integers, so they do not depend on how the documents are divided among units.
            found = np.array([more["documents"], more["tokens"], more["pairs"]])
            totals[name] = totals.get(name, 0) + found
    if empty := sorted(request.mixture.weights.keys() - totals.keys()):
        raise _empty_portions_error(request, empty)
    _require_packable(request, [name for name, (_, tokens, _) in totals.items() if tokens])
    sums = {
        name: {"tokens": float(tokens), "cost": float(request.cost.of(tokens, pairs))}
        for name, (_, tokens, pairs) in totals.items()
    }
    available = {name: one["tokens"] for name, one in sums.items()}
    mean = cost_per_token(sums, rebalance(available, request.mixture.weights, request.rebalancing))
    return Limits(request.packing.max_tokens, request.packing.fill * request.packing.max_tokens * mean)


def _cuts(
    request: Request, context: Context, report: Reporter
) -> tuple[tuple[Cut, ...], Usage | None, float]:
    """Decide how often the documents of each data subset are packed, to match the mixture's weights.

    If many tokens are left unused, log which subset is too scarce. The last value of the result is
    `Plan.capped`.

    Raises:
        UserError: a subset of the mixture has no document that can be packed.
    """
    tokens = available_tokens(context)
    sums = {name: int(ranges.sum()) for name, ranges in tokens.items()}
    _require_packable(request, [name for name, total in sums.items() if total])
    weights, packing = request.mixture.weights, request.packing
    wanted = choose_tokens(sums, weights, packing, request.rebalancing)
    used = sum(wanted.values()) / sum(sums.values())
    if used < 1 - LEFT_OUT:
        repeats = packing.repeats
        scarce = max(sums, key=lambda name: wanted[name] / sums[name] / repeats.get(name, 1))
        more = f"packing.repeats: {{{scarce}: {repeats.get(scarce, 1) + 1}}}"
        report.log(
            f"{scarce} is scarce: the mixture uses {used:.0%} of the tokens. Lower its weight, or set {more}"
        )
    capped = cap_tokens(wanted, packing)
    cuts = tuple(
        make_cut(context, number, ranges, capped[name])
        for number, (name, ranges) in enumerate(tokens.items())
    )
    usage = describe_usage(sums, capped, weights, request.rebalancing) if request.rebalancing else None
    return cuts, usage, 1 - sum(capped.values()) / sum(wanted.values())


def _held_out_windows(scattered: Sequence[Receipt], windows: int) -> int:
    """Return how many windows (random subsets of the documents) should pack their held-out documents.

    Together, these windows hold about `HELD_OUT_DOCUMENTS` held-out documents.
    """
    in_each: float = sum(receipt.metadata["held_out"] for receipt in scattered) / windows
    return math.ceil(HELD_OUT_DOCUMENTS / max(1, in_each))


def _empty_portions_error(request: Request, names: Sequence[str]) -> UserError:
    """Build the error for portions of the mixture that contain no documents."""
    families = sorted({str(request.mixture[name].family) for name in names})
    if absent := [family for family in families if not request.documents.get(family)]:
        return UserError(
            f"there are no {', '.join(absent)} documents", request.place, "Check what curation rejected"
        )
    what = f"no document belongs to {', '.join(map(repr, names))}"
    return UserError(what, request.place, "Loosen its conditions in `select`, or remove it from the mixture")


def _require_packable(request: Request, found: Sequence[str]) -> None:
    """Check that every portion of the mixture is in `found`, the portions that have packable documents.

    Raises:
        UserError: portions have nothing to pack. The message names them.
    """
    if missing := sorted(request.mixture.weights.keys() - set(found)):
        what = f"no {', '.join(missing)} document fits in a pack"
        fix = "Raise max_tokens or fill, or set held_out to 0 if there are only a few"
        raise UserError(what, request.place, fix)
