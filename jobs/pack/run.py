"""The job that packs a stage's token files into packed sequences.

Training packs go to `data/packs-*.parquet`, and held-out packs to `data/held-out-*.parquet`. First, every
document is assigned to a pack based on a few numbers (`plan.py`). Then the rows of the token files are moved
to their packs (`split.py`, `write.py`). Every step consists of resumable work units that each hold a bounded
part of the data, so the same code packs a hundred documents or billions.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.formats.schemas import PACKS_SCHEMA, SCHEDULES_KEY, read_provenance, with_metadata
from nextscale.jobs.common.models.load import require_markers, tokenizer_config, transformer_config
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.pack.best_documents import resolve_best
from nextscale.jobs.pack.exchange import WORK
from nextscale.jobs.pack.figures import compare_packers, comparison, pack_figures, sample_packs
from nextscale.jobs.pack.forgotten import with_composed, with_derived
from nextscale.jobs.pack.inputs import find_files, sum_families
from nextscale.jobs.pack.long_texts import TextCutter
from nextscale.jobs.pack.plan import Plan, Request, make_plan
from nextscale.jobs.pack.portions import Mixture
from nextscale.jobs.pack.records import Cost
from nextscale.jobs.pack.regroup import plan_shuffle
from nextscale.jobs.pack.settings import _COMPOSED, CAPPED, CUT_TEXTS, LEFT_OUT, PIECES, USAGE, PackSettings
from nextscale.jobs.pack.show import pack_fill, packer_bars
from nextscale.jobs.pack.sides import Precedents
from nextscale.jobs.pack.split import split
from nextscale.jobs.pack.steps import Steps, receipt
from nextscale.jobs.pack.stored_sides import IS_SIGNED
from nextscale.jobs.pack.write import bucket_packs, write
from nextscale.model.exports.text_loading import load_text
from nextscale.model.transformer.sequence.cost import CostModel

TOKENIZER = "tokenizer/joint"

_ALL = "packing"
"""The unit name of the final receipt, which covers the whole packing job.

That receipt preserves the manifest's contents while the intermediate files are being removed.
"""


def run(spec: JobSpec[PackSettings], report: Reporter) -> Manifest:
    """Pack a stage's tokenised documents, and return the manifest of the output.

    The catalogue records the reason for every document that is left out.

    Raises:
        UserError: a family of the mixture has no documents, no document fits in a pack, or the inputs come
            from different tokenizers.
    """
    output = Output(spec.output)
    if spec.settings.same_as and not spec.settings.ancestors:
        return _link_packs(spec, only_input(spec, spec.settings.same_as), report)
    try:
        whole = output.receipts().get(_ALL) or output.finish_unit(_pack(spec, output, report))
    except UserError:
        # Another run of the same packing may have finished and removed the intermediate files.
        if (found := output.receipts().get(_ALL)) is None:
            raise
        whole = found
    storage.tidy(storage.join(output.uri, WORK))
    return commit(spec, whole.files, whole.counts, whole.metadata)


def _link_packs(spec: JobSpec[PackSettings], folder: str, report: Reporter) -> Manifest:
    """Give an output the files and charts of equal packs. Only a store without hard links copies them.

    Raises:
        UserError: a file is damaged. Removing a damaged output must not bring the same file back.
    """
    manifest = read_manifest(folder)
    found = storage._concurrently(
        storage.sha256, (storage.join(folder, one.path) for one in manifest.files), folder
    )
    if damaged := [
        one.path for one, checksum in zip(manifest.files, found, strict=True) if checksum != one.sha256
    ]:
        raise UserError(f"{damaged[0]} is damaged", folder, "Remove this folder, and run again")
    charts = [f"pictures/{one.uri.rpartition('/')[2]}" for one in storage.list_files(f"{folder}/pictures")]
    storage._concurrently(
        lambda path: storage.copy(storage.join(folder, path), storage.join(spec.output, path)),
        [*(one.path for one in manifest.files), *charts],
        folder,
    )
    report.log(f"these packs are the same as {spec.settings.same_as}, whose files they share")
    return commit(spec, manifest.files, manifest.counts, manifest.metadata)


def make_request(
    settings: PackSettings, inputs: Mapping[str, Sequence[str]], seed: int, ancestors: Sequence[str] = ()
) -> Request:
    """Build the planning `Request` for a stage, with the cost model of the recipe's transformer.

    Args:
        settings: the stage's packing settings.
        inputs: the input folders of `packs/<stage>`, keyed by asset.
        seed: the recipe's seed.
        ancestors: the folders of the packs behind `settings.ancestors`.
    """
    scores = [folder for name in sorted(inputs) if score_name(name) for folder in inputs[name]]
    earlier = [folder for name, some in inputs.items() if name.startswith("packs/") for folder in some]
    if any(one.split("/")[1] == settings.stage_name for one in settings.ancestors):
        earlier = []  # The model goes on from a checkpoint, so it never reads today's packs of those stages.
    measured = [folder for one in SOURCE_SPECS.values() for folder in inputs.get(one.measuring_stage, ())]
    folders = [folder for name in sorted(inputs) if name.startswith("tokens/") for folder in inputs[name]]
    files, documents = find_files(folders, scores), sum_families(folders, "documents")
    (tokenizer,) = inputs[TOKENIZER]
    text = load_text(settings.model.text_tokenizer)
    if settings.dialogue:
        require_markers(text, settings.model.text_tokenizer)
    config = transformer_config(settings.model, text, tokenizer_config(tokenizer))
    model = CostModel.of(config, settings.packing.attention_cost)
    cost = Cost(model.per_position, model.per_pair)
    weights = {name: weight for name, weight in settings.mixture.items() if weight > 0}
    keys = [key for key in inputs if key.startswith("tokens/") and key not in ("tokens/t2i", "tokens/text")]
    derived = [folder for key in keys for folder in inputs[key]]
    return Request(
        files=files,
        documents=documents,
        packing=settings.packing,
        mixture=Mixture(weights, resolve_best(settings.portions, files)),
        cost=cost,
        seed=seed,
        forgotten=with_composed(with_derived(settings.forgotten, derived), inputs.get(_COMPOSED, ())),
        dialogue=settings.model.text_tokenizer if settings.dialogue else None,
        place=f"packing of stage {settings.stage_name!r}",
        precedents=Precedents(earlier, ancestors, measured),
        rebalancing=settings.rebalancing,
        stage=settings.stage_name,
        cutter=TextCutter.for_stage(settings.model.text_tokenizer, settings.packing, cost),
        tokens=sum_families(folders, "tokens"),
    )


def _pack(spec: JobSpec[PackSettings], output: Output, report: Reporter) -> Receipt:
    """Run all packing steps, and return a receipt that lists all output files."""
    request = make_request(spec.settings, spec.inputs, spec.seed, spec.ancestors)
    plan = make_plan(request, output, report, spec.resources)
    schema = _schema(plan, spec)
    counts = sum((listed.counts for listed in plan.listed), Counts())
    if not counts.kept:
        reasons = ", ".join(f"{n} {reason}" for reason, n in counts.rejected.items())
        fix = "Raise max_packs" if plan.capped else "Raise max_tokens"
        if "forgotten" in counts.rejected:
            fix = "All documents that fit in a pack were forgotten: remove the stage, or add data"
        raise UserError(f"no document can be packed: {reasons}", request.place, fix)
    # Move the rows of the token files to their packs.
    steps, context = Steps(output, report, spec.resources), plan.context
    size = bucket_packs(plan.limits.tokens * read_provenance(schema).get("views", {}).get("count", 1))
    buckets = -(-(plan.packs + plan.held_out_packs) // size)
    divides = request.packing.compact
    moving = partial(
        split,
        context=context,
        choice=request.choice,
        bucket_packs=size,
        buckets=buckets,
        divides_views=divides,
    )
    steps.do("split", list(enumerate(plan.groups)), moving)
    shuffle = plan_shuffle(output, context.splits, buckets)
    if tasks := shuffle.list_tasks():
        steps.do("regroup", tasks, shuffle.regroup)
    writing = partial(
        write, context=context, buckets=buckets, packs=plan.packs, schema=schema, width=shuffle.width
    )
    written = steps.do("packs", range(buckets), writing)
    packs = [entry for one in written for entry in one.files]
    files = [
        *(entry for one in (*plan.listed, *plan.scattered) for entry in one.files),
        plan.sides.held_out,
        *packs,
    ]
    figures = _figures(plan, spec, output, report) | {
        "held_out_packs": sum(entry.rows for entry in packs if entry.path.startswith("data/held-out-")),
        "bytes": sum(entry.bytes for entry in packs),
        IS_SIGNED: plan.sides.is_signed,
    }
    figures |= {LEFT_OUT: dict(plan.left_out)} if request.packing.min_held_out else {}
    figures |= {USAGE: plan.usage.model_dump()} if plan.usage else {}
    figures |= {CAPPED: plan.capped} if plan.capped else {}
    cut = {name: sum(one.metadata.get(name, 0) for one in plan.listed) for name in (CUT_TEXTS, PIECES)}
    figures |= cut if cut[PIECES] else {}
    return receipt(_ALL, *files, counts=counts, **figures)


def _schema(plan: Plan, spec: JobSpec[PackSettings]) -> pa.Schema:
    """Build the packs' Arrow schema, whose metadata has the inputs' schedules and their common tokenizer.

    Raises:
        UserError: the inputs come from different tokenizers.
    """
    tokenizers = sorted({name for one in plan.scattered for name in one.metadata["tokenizers"]})
    if len(tokenizers) > 1:
        raise UserError(
            "the tokens come from different tokenizers", spec.settings.stage_name, "Extract them again"
        )
    schedules: dict[str, Any] = {}
    for one in plan.scattered:
        for text in one.metadata["schedules"]:
            schedules |= json.loads(text)
    provenance = {
        "stage": spec.settings.stage_name,
        "seed": spec.seed,
        "tokenizer": next(iter(tokenizers), None),
        "text_tokenizer": as_compared(spec.settings.model)["text_tokenizer"],
    }
    if views := [one.metadata["views"] for one in plan.scattered if "views" in one.metadata]:
        provenance["views"] = views[0]
    schema = with_metadata(PACKS_SCHEMA, [], provenance)
    named = json.dumps(schedules, sort_keys=True).encode()
    return schema.with_metadata(schema.metadata | {SCHEDULES_KEY: named})


def _figures(plan: Plan, spec: JobSpec[PackSettings], output: Output, report: Reporter) -> dict[str, Any]:
    """Return the metrics of the packs and the comparison with other packers, and publish their charts."""
    context, limits, ranks = plan.context, plan.limits, spec.settings.packs_per_step
    packs = sample_packs(context)
    figures = pack_figures(context, limits, packs, ranks)
    fill = pack_fill(packs["tokens"].sum(1), packs["cost"], limits.tokens, limits.cost)
    report.picture("fill", output.picture("fill", fill))
    if others := compare_packers(context, limits, ranks, spec.seed):
        figures["packers"] = comparison(others)
        bars = packer_bars(figures["packers"], ranks)
        report.picture("packers", output.picture("packers", bars))
    return figures
