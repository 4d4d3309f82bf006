"""This module declares the asset that packs each training stage's documents, and its checks.

A pack is a sequence of documents, and all packs cost about the same compute. To limit memory, each check
reads a few narrow columns of one file at a time, and keeps only running sums.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict, count_values, no_problems
from nextscale.assets.ingest.reader_corrections import is_synthetic
from nextscale.assets.job_asset import JobAsset, WrongResult
from nextscale.assets.selection import select
from nextscale.assets.tokenize.tokens import TOKENIZER, tokens_read
from nextscale.infra.families import SOURCE_SPECS, TEXT_ONLY
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.infra.outputs.piece_ids import shift_ids
from nextscale.infra.outputs.splits import TEST
from nextscale.jobs.curate.scores.settings import score_key
from nextscale.jobs.pack.settings import _COMPOSED, LEFT_OUT, PIECE, USAGE, PackSettings
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.stage_packs import find_rebalancing, have_equal_packs

PACKS, HELD_OUT = "data/packs-", "data/held-out-"
"""The path prefixes of the files with training packs, and of the files with held-out (validation) packs."""

TOLERANCE = 0.01
"""The amount by which a portion's fraction of the tokens may differ from the recipe's mixture."""

_TRAINING_FOLDER = re.compile(r"checkpoints/[^/]+/[0-9a-f]{16}")

_TEST_COPIES = WrongResult("crops of test images and copies of test videos are left out, from any drop")
_LONG_TEXTS = "texts that are too long for a pack are cut into pieces, instead of being left out"

_ROUNDING = 1e-9
_MIX = np.uint64(0x9E3779B97F4A7C15)

Values = npt.NDArray[Any]


def assets(
    recipe: Recipe, stage: str, curated: Sequence[JobAsset], tokens: Sequence[JobAsset]
) -> list[JobAsset]:
    """Return the asset that packs the tokenized documents of a training stage, as a list of one."""
    mixed = tokens_read(recipe, stage, tokens)
    scores = {
        score_key(family, name)
        for portion in recipe.packed_stages[stage].portions.values()
        for name in portion.scores
        for family in recipe._scored_in(str(portion.family), name)
    } | {
        score_key(*score)
        for portion in recipe.packed_stages[stage].portions.values()
        if portion.licences
        for score in recipe._licensed_by(str(portion.family))
    }
    composed = [_COMPOSED] if "tokens/in_context" in mixed else []
    names, leaves_out = list(recipe.stages), recipe.stages[stage].packing.min_held_out > 0
    needs_previous = leaves_out or _find_equal_packs(recipe, stage)
    previous = [f"packs/{name}" for name in names[: names.index(stage)][-1:] if needs_previous]
    earlier = [key for name in _list_chain(recipe, stage)[:-1] if (key := f"packs/{name}") not in previous]
    behind = (
        {one.key for one in select([*curated, *tokens], ",".join(f"+{key}" for key in mixed))}
        if mixed
        else set()
    )
    measured = [one.measuring_stage for one in SOURCE_SPECS.values() if one.measuring_stage in behind]
    has_texts = any(one.family in TEXT_ONLY for one in recipe.packed_stages[stage].portions.values())
    corrections: dict[str, str] = {"9": _LONG_TEXTS} if has_texts else {}
    if not all(map(is_synthetic, recipe.sources.given().values())):
        corrections[str(9 + has_texts)] = _TEST_COPIES.only_if_found(partial(_has_test_copy, measured))
    return [
        JobAsset(
            key=f"packs/{stage}",
            group="packing",
            job="nextscale.jobs.pack.run:run",
            area=f"packs/{stage}",
            inputs=(*mixed, TOKENIZER, *sorted(scores), *composed, *earlier, *previous, *measured),
            tests_from=tuple(measured),
            reads_sides=True,
            records_from=tuple(mixed),
            settings=lambda recipe, _: _settings(recipe, stage),
            description=f"The packed sequences that stage {stage} trains on, one per row.",
            levels_read=mixed,
            drops=recipe.stages[stage].drops,
            checks=(
                NOTHING_LOST,
                HELD_OUT_APART,
                LIMITS,
                MIXTURE,
                BALANCE,
                *([EVERY_FAMILY] if leaves_out else []),
            ),
            thresholds={"packs_per_step": True, "packing": {"min_balance"}},
            version=max(corrections, key=int, default="8"),
            corrections=corrections,
            added={"8": (*earlier, *measured, "ancestors")},
        )
    ]


def _has_test_copy(measured: Sequence[str], folder: str, inputs: Mapping[str, Sequence[str]]) -> bool:
    """Return whether finished packs hold a copy of a test record, by the outputs of `measured`."""
    if not (folders := [one for key in measured for one in inputs.get(key, ())]):
        return False
    from nextscale.jobs.curate.split_copies import find_copy_keys

    keys = find_copy_keys(folders, TEST)
    paths = (one for one in read_manifest(folder).paths(".parquet") if one.startswith("data/catalogue"))
    tables = (read_table(storage.join(folder, path), ["sample_id", "status"]) for path in paths)
    kept = (one["sample_id"].filter(pc.equal(one["status"], "kept")) for one in tables)
    return bool(len(keys)) and any(np.isin(ids.to_numpy(), keys).any() for ids in kept)


def _settings(recipe: Recipe, stage: str) -> PackSettings:
    section = recipe.packed_stages[stage]
    return PackSettings(
        stage_name=stage,
        mixture=section.mixture,
        portions=section.portions,
        dialogue=section.dialogue,
        packing=section.packing,
        model=recipe.model,
        packs_per_step=section.packs_per_step,
        forgotten=tuple(sorted(map(parse_id, recipe.forgotten))),
        rebalancing=find_rebalancing(recipe, stage),
        ancestors=_list_ancestors(recipe, stage),
        same_as=_find_equal_packs(recipe, stage),
    )


def _list_chain(recipe: Recipe, stage: str) -> list[str]:
    """Return the stages up to `stage`. A resumed checkpoint replaces all stages before its own."""
    chain: list[str] = []
    for name in list(recipe.stages)[: list(recipe.stages).index(stage) + 1]:
        chain = [name] if recipe.stages[name].resume_from else [*chain, name]
    return chain


def _list_ancestors(recipe: Recipe, stage: str) -> tuple[str, ...]:
    """Return the trainings that a stage and the stages before it go on from, as folders in the home."""
    found = [recipe.model.pretrained]
    for name in _list_chain(recipe, stage):
        own = recipe.stages[name]
        found += [own.start_from, own.locate_resumed_run(f"checkpoints/{name}/new")]
    return tuple(match[0] for one in found if (match := _TRAINING_FOLDER.search(one or "")))


def _find_equal_packs(recipe: Recipe, stage: str) -> str | None:
    """Return the key of the previous stage's packs, if a stage with `packing.compact` would repeat them."""
    names = list(recipe.stages)
    previous = names[: names.index(stage)][-1:]
    if previous and recipe.stages[stage].packing.compact and have_equal_packs(recipe, previous[0], stage):
        return f"packs/{previous[0]}"
    return None


def _batches(
    output: Published, prefix: str | tuple[str, ...], columns: list[str]
) -> Iterator[pa.RecordBatch]:
    """Yield record batches from an output's Parquet files with a path prefix, one file at a time."""
    for path in output.manifest.paths(".parquet"):
        if path.startswith(prefix):
            yield from read_table(storage.join(output.folder, path), columns).combine_chunks().to_batches()


def _catalogue(output: Published, *columns: str) -> Iterator[pa.RecordBatch]:
    return _batches(output, "data/catalogue-", list(columns))


def _packs(
    output: Published, prefix: str | tuple[str, ...], *columns: str
) -> Iterator[tuple[pa.RecordBatch, pa.StructArray, Values]]:
    """Yield batches of packs, with the given columns of their documents.

    Each item is the batch of packs, their flattened documents, and the row of each document's pack.
    """
    wanted = ["pack", "cost", "tokens", *(f"documents.list.element.{name}" for name in columns)]
    for batch in _batches(output, prefix, wanted):
        documents = batch["documents"]
        yield batch, documents.flatten(), pc.list_parent_indices(documents).to_numpy()


def _nothing_lost(output: Published) -> Verdict:
    counts, handed_on = output.manifest.counts, output.handed_on()
    rows, documents_in, allowed = 0, 0, _allowed_repeats(output)
    statuses: Counter[str] = Counter()
    problems: list[str] = []
    listed, packed = np.zeros(3, np.uint64), np.zeros(3, np.uint64)
    for batch in _catalogue(output, "sample_id", "status", "reason", "portion", "packs", PIECE):
        ids, times = batch["sample_id"].to_numpy(), pc.list_value_length(batch["packs"]).to_numpy()
        pieces = batch[PIECE].fill_null(0).to_numpy() if PIECE in batch.schema.names else np.zeros(len(batch))
        ids = shift_ids(ids, pieces)
        reasons = batch["reason"].fill_null("kept")
        rows, documents_in = rows + len(batch), documents_in + int((pieces <= 1).sum())
        statuses.update(count_values(reasons))
        problems += _wrong_rows(batch, ids, times, allowed)
        repeats = np.arange(times.sum()) - np.repeat(np.cumsum(times) - times, times)
        packs = batch["packs"].flatten().to_numpy()
        held_out = np.repeat(_is_equal(reasons, "held_out"), times)
        listed += _placements(np.repeat(ids, times), np.where(held_out, ~packs, packs), repeats)
    for prefix in (PACKS, HELD_OUT):
        for batch, documents, row in _packs(output, prefix, "sample_id", "repeat"):
            ids, repeats = (documents.field(name).to_numpy() for name in ("sample_id", "repeat"))
            packs = batch["pack"].to_numpy()[row]
            packed += _placements(ids, ~packs if prefix == HELD_OUT else packs, repeats)
    if (listed[:2] != packed[:2]).any():
        problems.append(f"the catalogue lists {listed[0]} placements, the packs have {packed[0]} others")
    if listed[2] != packed[2]:
        problems.append("the repeats in the packs are not numbered from 0 for every document")
    if rows != counts.total or documents_in != handed_on:
        problems.append(f"{handed_on} documents were passed on, {counts.total} counted, {rows} listed")
    if statuses != Counter(counts.rejected) + Counter(kept=counts.kept):
        problems.append(f"the catalogue says {dict(statuses)}, the manifest {counts.describe()}")
    return no_problems(problems, counts.describe(), packed=int(packed[0]), handed_on=handed_on)


def _allowed_repeats(output: Published) -> dict[str, int]:
    """Return the maximum number of times that a document may be packed, for each portion of the mixture.

    The limits come from `packing.repeats`. With `repeat_scarce`, a portion's limit is instead one more than
    the count of its least repeated document.
    """
    packing = output.settings.packing
    if not packing.repeat_scarce:
        return dict(packing.repeats)
    fewest: dict[str, int] = {}
    for batch in _catalogue(output, "status", "portion", "packs"):
        kept = batch.filter(pc.equal(batch["status"], "kept"))
        table = pa.table({"portion": kept["portion"], "times": pc.list_value_length(kept["packs"])})
        for row in table.group_by("portion").aggregate([("times", "min")]).to_pylist():
            fewest[row["portion"]] = min(row["times_min"], fewest.get(row["portion"], row["times_min"]))
    return {name: times + 1 for name, times in fewest.items()}


def _is_equal(column: pa.Array, value: str) -> Values:
    return np.asarray(pc.equal(column, value).fill_null(False))


def _wrong_rows(batch: pa.RecordBatch, ids: Values, times: Values, allowed: dict[Any, int]) -> list[str]:
    """Return a message for each catalogue row whose document is packed too often or too rarely.

    A kept document must be listed once, and packed at least once but no more often than its portion allows. A
    held-out document may be in one pack. Any other document must be in none.
    """
    kept, held_out = _is_equal(batch["status"], "kept"), _is_equal(batch["reason"], "held_out")
    most = np.ones(len(batch))
    for portion, limit in allowed.items():
        most[_is_equal(batch["portion"], portion)] = limit
    # Rows with the same id are always in the same catalogue file.
    found, numbers = np.unique(ids[kept], return_counts=True)
    rules = (
        (kept & (times == 0), "is kept, but in no pack"),
        (~kept & (times > held_out), "is not kept, but in a pack"),
        (times > most, "is in more packs than the recipe allows"),
        (kept & np.isin(ids, found[numbers > 1]), "is kept twice"),
    )
    return [f"document {id_:016x} {what}" for wrong, what in rules for id_ in ids[wrong].tolist()]


def _placements(ids: Values, packs: Values, repeats: Values) -> npt.NDArray[np.uint64]:
    """Summarise the placements of documents in packs as a count and two checksums.

    The checksums cover the (document, pack) pairs and the (document, repeat number) pairs. The summaries of
    several batches can be added in any order.
    """
    return np.array([len(ids), _sum_of_pairs(ids, packs), _sum_of_pairs(ids, repeats)], np.uint64)


def _sum_of_pairs(one: Values, other: Values) -> int:
    """Return a 64-bit checksum of the pairs `(one[i], other[i])` that does not depend on their order."""
    keys = (one.astype(np.uint64) * _MIX) ^ (other.astype(np.uint64) + _MIX)
    keys = (keys ^ (keys >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    keys = (keys ^ (keys >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return int((keys ^ (keys >> np.uint64(31))).sum(dtype=np.uint64))


def _held_out_apart(output: Published) -> Verdict:
    # A document's last origin identifies its target, the content that the model learns to predict.
    taught = [
        row["origins"][-1]
        for _, documents, _ in _packs(output, HELD_OUT, "origins.list.element")
        for row in documents.to_pylist()
    ]
    held_out = np.array(sorted(set(taught)), np.uint64)
    problems: list[str] = []
    for _, documents, _ in _packs(output, PACKS, "sample_id", "origins.list.element"):
        origins = documents.field("origins")
        shown = np.isin(origins.flatten().to_numpy(), held_out)
        rows = pc.list_parent_indices(origins).to_numpy()[shown]
        ids = documents.field("sample_id").to_numpy()[np.unique(rows)].tolist()
        problems += [f"document {id_:016x} leaks the target of a held-out document" for id_ in ids]
    return no_problems(problems, f"{len(taught)} held-out documents", held_out=len(taught))


def _limits(output: Published) -> Verdict:
    packing, metadata = output.settings.packing, output.manifest.metadata
    budget = float(metadata["budget_cost"])
    problems: list[str] = []
    packs = total = 0
    for batch, documents, row in _packs(output, (PACKS, HELD_OUT), "tokens", "pairs"):
        of_each, pairs = (documents.field(name).to_numpy() for name in ("tokens", "pairs"))
        costs = metadata["cost_per_position"] * of_each + metadata["cost_per_pair"] * pairs
        number, tokens, cost = (np.bincount(row, w, len(batch)) for w in (None, of_each, costs))
        expensive = (cost > budget * (1 + _ROUNDING)) & (packing.packer != "fixed_length")
        alone = (number == 1) & (packing.oversize == "alone")
        wrong_cost = np.abs(cost - batch["cost"].to_numpy()) > _ROUNDING * cost
        for wrong, what in (
            (tokens > packing.max_tokens, f"has more than {packing.max_tokens} tokens"),
            (expensive & ~alone, f"costs more than {budget:.4g} FLOPs"),
            (tokens != batch["tokens"].to_numpy(), "has the wrong token count recorded"),
            (wrong_cost, "has the wrong cost recorded"),
            (number == 0, "is empty"),
        ):
            problems += [f"pack {pack} {what}" for pack in batch["pack"].to_numpy()[wrong].tolist()]
        packs, total = packs + len(batch), total + int(tokens.sum())
    fill = total / (packing.max_tokens * packs) if packs else 0.0
    return no_problems(problems, f"{packs} packs, {fill:.1%} full", packs=packs, fill=fill)


def _mixture(output: Published) -> Verdict:
    left_out, portions = output.manifest.metadata.get(LEFT_OUT, {}), output.settings.portions
    wanted = {
        name: weight
        for name, weight in output.settings.mixture.items()
        if weight and (portions[name].family if name in portions else name) not in left_out
    }
    if usage := output.manifest.metadata.get(USAGE):
        # The portions that rebalancing has not limited must keep the recipe's proportions.
        limited = {name: usage["shares"][name] for name in usage["limited"]}
        fixed = {name: wanted[name] / sum(wanted.values()) for name in output.settings.rebalancing.fixed}
        others = {name: one for name, one in wanted.items() if name not in limited | fixed}
        rest = 1 - sum((limited | fixed).values())
        wanted = limited | fixed | {name: rest * one / sum(others.values()) for name, one in others.items()}
    tokens: Counter[str] = Counter()
    longest: Counter[str] = Counter()
    offered: Counter[str] = Counter()
    for batch in _catalogue(output, "status", "portion", "tokens", "packs"):
        fitting = pa.table(batch).filter(pc.less_equal(batch["tokens"], output.settings.packing.max_tokens))
        for row in fitting.group_by("portion").aggregate([("tokens", "max")]).to_pylist():
            offered[row["portion"]] = max(offered[row["portion"]], row["tokens_max"])
        packed = batch.filter(pc.equal(batch["status"], "kept"))
        copies = pc.multiply(packed["tokens"], pc.list_value_length(packed["packs"]))
        table = pa.table({"portion": packed["portion"], "copies": copies, "tokens": packed["tokens"]})
        for row in table.group_by("portion").aggregate([("copies", "sum"), ("tokens", "max")]).to_pylist():
            tokens[row["portion"]] += row["copies_sum"]
            longest[row["portion"]] = max(longest[row["portion"]], row["tokens_max"])
    total, weights = sum(tokens.values()), sum(wanted.values())
    shares = {name: tokens[name] / total if total else 0.0 for name in {*tokens, *wanted}}
    # A portion may miss its fraction by one document, and by the documents that were forgotten.
    unpacked = sum(offered[name] for name in wanted if not tokens[name])
    slack = (sum(longest.values()) + unpacked + _forgotten_total(output, "tokens")) / max(1, total)
    problems = [
        f"{name} is {share:.2%} of the tokens, the recipe says {wanted.get(name, 0) / weights:.2%}"
        for name, share in sorted(shares.items())
        if abs(share - wanted.get(name, 0) / weights) > max(TOLERANCE, slack)
    ]
    fine = ", ".join(f"{name} {share:.2%}" for name, share in sorted(shares.items()))
    return no_problems(problems, fine, **shares)


def _forgotten_total(output: Published, column: str) -> float:
    """Return an upper bound on the `tokens` or `cost` of forgotten documents, which no pack contains.

    The packs were planned with these documents, so checks allow for this amount.
    """
    total, repeats = 0.0, _allowed_repeats(output)
    for batch in _catalogue(output, "reason", "portion", column) if output.settings.forgotten else ():
        for row in batch.filter(pc.equal(batch["reason"], "forgotten")).to_pylist():
            total += row[column] * repeats.get(row["portion"], 1)
    return total


def _balance(output: Published) -> Verdict:
    ranks, least = output.settings.packs_per_step, output.settings.packing.min_balance
    steps, even, room, held = 0, 0.0, 0.0, np.empty(0)
    for batch in _batches(output, PACKS, ["cost"]):
        held = np.concatenate([held, batch["cost"].to_numpy()])
        whole = held[: len(held) // ranks * ranks].reshape(-1, ranks)
        steps, even = steps + len(whole), even + float((whole.mean(1) / whole.max(1)).sum())
        room += float(whole.max(1).sum()) * ranks
        held = held[whole.size :]
    if not steps and len(held):
        steps, even, room = 1, float(held.mean() / held.max()), float(held.max()) * len(held)
    balance = even / steps if steps else 0.0
    # The packs were planned with the forgotten documents, so removing those lowers the balance.
    slack = _forgotten_total(output, "cost") / room if room else 0.0
    fine = f"mean / max compute of {ranks} packs is {balance:.4f} on average over {steps} steps"
    problems = [] if balance + slack >= least else [f"{fine}, below {least}"]
    return no_problems(problems, fine, balance=balance, steps=steps)


def _check_every_family(output: Published) -> Verdict:
    left_out = output.manifest.metadata[LEFT_OUT]
    problems = [f"{family} is left out of the training: {why}" for family, why in left_out.items()]
    return Verdict(not problems, "; ".join(problems) or "no family is left out")


EVERY_FAMILY = Check(
    "every_family",
    "Every family of the mixture has enough data to train on.",
    _check_every_family,
    blocks=False,
)
NOTHING_LOST = Check(
    "nothing_lost",
    "Every document is packed as often as the recipe allows, or rejected for a reason.",
    _nothing_lost,
)
HELD_OUT_APART = Check(
    "held_out_apart", "No target of a held-out document leaks into a training pack.", _held_out_apart
)
LIMITS = Check("limits_hold", "No pack exceeds the token cap or the compute budget.", _limits)
MIXTURE = Check("mixture", "The token shares are within 1% of the recipe's.", _mixture)
BALANCE = Check("balance", "The packs of a step cost about the same, so no device waits for long.", _balance)
