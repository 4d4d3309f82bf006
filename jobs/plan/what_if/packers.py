"""Simulate how each packing algorithm would pack a stage, from document sizes alone. No pack is written.

The simulation uses a sample that fits in memory, and excludes documents by the same rules as real packing,
with two differences. Portions of the mixture are not repeated. Documents over the compute budget are always
excluded, because not every packer could place them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict

import numpy as np
import numpy.typing as npt

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.pack.compare import compare
from nextscale.jobs.pack.exchange import WORK
from nextscale.jobs.pack.figures import comparison
from nextscale.jobs.pack.inputs import Choice, SideIndex, TokenFile, read_documents
from nextscale.jobs.pack.mixture import cost_per_token, wanted_tokens
from nextscale.jobs.pack.packers import Limits
from nextscale.jobs.pack.plan import choose_sides
from nextscale.jobs.pack.records import NOT_SELECTED, REASONS, Cost, Records, make_salt, shuffle_keys
from nextscale.jobs.pack.run import make_request
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.pack.show import packer_bars
from nextscale.jobs.pack.steps import Steps
from nextscale.jobs.plan.what_if.settings import ComparePackersSettings

SAMPLE = 500_000
"""The expected number of documents in the simulated sample, if the stage has more than this."""


def run(spec: JobSpec[ComparePackersSettings], report: Reporter) -> Manifest:
    """Simulate every packer on a sample of a stage's documents, and return a manifest with their metrics.

    Raises:
        UserError: a portion of the mixture has no document that fits in a pack.
    """
    output, pack, ranks = Output(spec.output), spec.settings.pack, spec.settings.ranks
    request = make_request(pack, spec.inputs, spec.seed, spec.ancestors)
    scratch = Output(storage.join(output.uri, WORK))
    request, sides, _ = choose_sides(request, Steps(scratch, report, spec.resources))
    index = sides.load()
    storage.tidy(scratch.uri)
    documents, place = read_sample(request.files, request.choice, index, report), f"stage {pack.stage_name!r}"
    limits, reasons = choose(
        documents, request.cost, request.packing, request.mixture.weights, spec.seed, place
    )
    used = request.cost.columns(documents[reasons == ""])
    figures = compare(used, limits, ranks, spec.seed)
    relative = comparison(figures)
    report.picture("packers", output.picture("packers", packer_bars(relative, ranks)))
    by_name = {f.packer: {"packs": f.packs, **relative[f.packer], **asdict(f.steps)} for f in figures}
    total = sum(file.rows for file in request.files)
    rejected = Counter(reasons[reasons != ""].tolist())
    if others := total - int((documents["piece"] <= 1).sum()):
        rejected["not_sampled"] = others
    counts = Counts(total=len(documents) + others, kept=len(used), rejected=dict(sorted(rejected.items())))
    return commit(spec, (), counts, {"packers": by_name, "tokens": int(used.tokens.sum())})


def read_sample(
    files: Sequence[TokenFile], choice: Choice, sides: SideIndex, report: Reporter, size: int = SAMPLE
) -> Records:
    """Read a sample of about `size` documents, chosen by a hash of their ids and sorted by id.

    Only one token file is in memory at a time. The `reason` field marks the documents that are held out or
    not selected.
    """
    share = min(1.0, size / max(1, sum(file.rows for file in files)))
    parts = []
    for number, file in enumerate(files, start=1):
        documents = read_documents(file, choice, sides).records
        keys = shuffle_keys(documents["id"], make_salt(choice.seed, "what if"))
        parts.append(documents[keys / 2.0**64 <= share])
        report.progress(number, len(files), "files")
    documents = np.concatenate(parts)
    return documents[np.argsort(documents["id"], kind="stable")]


def choose(
    documents: Records,
    cost: Cost,
    packing: Packing,
    mixture: Mapping[str, float],
    seed: int,
    place: str,
) -> tuple[Limits, npt.NDArray[np.str_]]:
    """Decide which documents to exclude because they do not fit in a pack or the mixture does not need them.

    Args:
        documents: the documents, sorted by id. Some already have a reason for exclusion.
        cost: the model of a document's compute cost.
        packing: the stage's packing settings.
        mixture: the weight of each portion, in order. All weights are above 0.
        seed: the seed for the order in which a portion's documents are used.
        place: the stage's name for error messages.

    Returns:
        The token and cost limits of a pack, and each document's reason for exclusion ("" if it is used).

    Raises:
        UserError: a portion of the mixture has no document that fits in a pack.
    """
    ids, tokens, portion = (np.ascontiguousarray(documents[name]) for name in ("id", "tokens", "portion"))
    costs, not_selected = cost.of(tokens, documents["pairs"]), documents["reason"] == NOT_SELECTED

    def sums(counted: npt.NDArray[np.bool_]) -> dict[str, dict[str, float]]:
        """Return each portion's total tokens and compute cost, over the documents in the mask."""
        found = {}
        for number, name in enumerate(mixture):
            mine = counted & (portion == number)
            if not mine.any():
                raise UserError(f"no {name} document fits in a pack", place, "Raise max_tokens or fill")
            found[name] = {"tokens": float(tokens[mine].sum()), "cost": float(costs[mine].sum())}
        return found

    fitting = tokens <= packing.max_tokens
    mean = cost_per_token(sums(fitting & ~not_selected), mixture)
    limits = Limits(packing.max_tokens, packing.fill * packing.max_tokens * mean)
    reasons = np.array(REASONS)[documents["reason"]]
    # If several reasons apply, the one assigned last is kept.
    reasons[costs > limits.cost] = "over_budget"
    reasons[~fitting] = "over_token_cap"
    reasons[tokens < 1] = "empty"
    chosen = np.flatnonzero(~not_selected)
    reasons[chosen[1:][ids[chosen[1:]] == ids[chosen[:-1]]]] = "duplicate"
    reasons[not_selected] = "not_selected"
    available = {name: int(found["tokens"]) for name, found in sums(reasons == "").items()}
    wanted = wanted_tokens(available, mixture, {})
    order = np.argsort(shuffle_keys(ids, make_salt(seed, "mixture")), kind="stable")
    order = order[reasons[order] == ""]
    for number, name in enumerate(mixture):
        mine = order[portion[order] == number]
        # Half a token of slack absorbs the rounding of the wanted tokens.
        reasons[mine[np.cumsum(tokens[mine]) > wanted[name] + 0.5]] = "over_mixture"
    return limits, reasons
