"""The job `used/<family>`: estimate the fraction of a family's documents that the stages need at one level.

The number of tokens available to each portion of a mixture is estimated from a sample of the tars, using only
the sizes of the images. Every uncertainty is resolved towards a larger fraction.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from functools import cache, partial
from itertools import islice

import numpy as np

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.images import MAX_ENLARGEMENT
from nextscale.jobs.common.runtime.attempts import Span
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.pack.portions import Mixture
from nextscale.jobs.pack.settings import Portion
from nextscale.jobs.tokenize.extract.plan import Tar, iter_span, shortened
from nextscale.jobs.tokenize.extract.settings import StageUse, UsedSettings
from nextscale.jobs.tokenize.extract.used_documents import FILE, Share, Used, as_table, is_read, share_for
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.transformer.config import ContextMode
from nextscale.model.transformer.sequence.layout import ImagePart, position_count

SAMPLED_TARS = 256
"""The maximum number of tars that are sampled from each input dataset."""

_AT_ONCE = 4096


def run(spec: JobSpec[UsedSettings], report: Reporter) -> Manifest:
    """Estimate the fractions of documents to encode, and write them to `data/used.json`.

    The manifest's metadata records the token estimates behind them.

    Raises:
        UserError: a curated shard is damaged.
    """
    output, settings = Output(spec.output), spec.settings
    samples = [_sample(key, folders, settings) for key, folders in sorted(spec.inputs.items())]
    units = [unit for some, _ in samples for unit in some]
    count = partial(_count_tokens, settings=settings, seed=spec.seed)
    receipts = iter(run_units(output, units, count, report, spec.resources, noun="documents"))
    offered, longest = Counter[str](), 1
    for some, sampled in samples:
        counted = list(islice(receipts, len(some)))
        longest = max(longest, *(one.metadata["longest"] for one in counted), 1)
        for name in {name for one in counted for name in one.metadata["tokens"]}:
            offered[name] += _estimate_lower_bound(
                [one.metadata["tokens"].get(name, 0) for one in counted], sampled
            )
    shares = _shares(settings, offered, longest)
    file = output.publish(FILE, Used(shares=shares).model_dump_json().encode(), len(shares))
    figures = {
        "largest_share": max(one.share for one in shares),
        "tokens_offered": dict(sorted(offered.items())),
        "tars_read": len(units),
    }
    return commit(spec, [file], Counts(), figures)


def _sample(key: str, folders: Sequence[str], settings: UsedSettings) -> tuple[list[Unit[Tar]], float]:
    """Sample a dataset's tars from the drops that any stage reads. Return units, and the fraction sampled."""
    manifests = {folder: read_manifest(folder) for folder in folders}
    tars = [
        Tar(folder, entry, manifest.partition or "")
        for folder, manifest in manifests.items()
        if any(is_read(manifest.partition, stage.drops) for stage in settings.stages.values())
        for entry in manifest.files
        if entry.path.endswith(".tar")
    ]
    drawn = sorted(tars, key=lambda tar: tar.entry.identity)[:SAMPLED_TARS]
    units = [Unit(f"{key.replace('/', '-')}-{n:03d}", tar, tar.entry.rows) for n, tar in enumerate(drawn)]
    return units, len(drawn) / max(1, len(tars))


def _count_tokens(unit: Unit[Tar], settings: UsedSettings, seed: int) -> Receipt:
    """Count the image tokens that one tar provides to each data subset in each stage's mixture.

    The counts are returned in the receipt, keyed by `<stage>/<subset>`. The tar's label is its drop.
    """
    tar, schedules = unit.payload, settings.level.schedules()
    documents = (shortened(one, settings.max_frames) for one, _ in iter_span(tar, Span(0, tar.entry.rows)))
    tokens, longest = Counter[str](), 0
    while some := list(islice(documents, _AT_ONCE)):
        table = as_table(some)
        lengths_N = np.array([_positions(one, schedules, settings.context_mode) for one in some])
        longest = max(longest, int(lengths_N.max()))
        for name, stage in settings.stages.items():
            if not is_read(tar.label, stage.drops):
                continue
            portions = {own: _without_scores(one) for own, one in stage.portions.items()}
            chosen_N = Mixture(stage.weights, portions).assign(table, settings.level_name, seed)
            for number, own in enumerate(stage.weights):
                is_packed_N = (chosen_N == number) & (lengths_N <= stage.max_tokens)
                tokens[f"{name}/{own}"] += int(lengths_N[is_packed_N].sum())
    return Receipt(unit=unit.name, files=(), counts=Counts(), metadata={"tokens": tokens, "longest": longest})


def _positions(document: Document, schedules: Sequence[ScaleSchedule], mode: ContextMode) -> int:
    """Return the sequence length of a document's images, or 0 if an image is too small for the level."""
    total = 0
    for image in document.segments:
        if isinstance(image, ImageSegment):
            schedule = nearest(schedules, image.width, image.height)
            times = max(schedule.width / image.width, schedule.height / image.height)
            if image.loss and times > MAX_ENLARGEMENT:
                return 0
            total += _image_positions(schedule, image.loss, mode)
    return total


@cache
def _image_positions(schedule: ScaleSchedule, is_predicted: bool, mode: ContextMode) -> int:
    codes_N = np.zeros(schedule.tokens, np.uint16)
    return position_count([ImagePart(schedule, codes_N, codes_N, is_predicted)], mode)


def _estimate_lower_bound(counts: Sequence[int], sampled: float) -> int:
    """Return a lower bound on the total over all tars: its estimate from `counts`, minus two standard errors.

    `sampled` is the fraction of the tars that were counted.
    """
    error = math.sqrt((1 - sampled) * sum(count**2 for count in counts))
    return max(0, int((sum(counts) - 2 * error) / sampled))


def _without_scores(portion: Portion) -> Portion:
    """Return the portion without its score and licence conditions, which only packing can evaluate."""
    return portion.model_copy(update={"scores": {}, "licences": []})


def _shares(settings: UsedSettings, offered: Counter[str], longest: int) -> list[Share]:
    """Return the random fraction of documents to tokenise for each document filter that the stages use.

    Data subsets with the same filter get one common fraction, which is large enough for each of them to have
    its own documents.
    """
    parts: dict[str, float] = defaultdict(float)
    least: dict[str, int] = {}
    for name, stage in settings.stages.items():
        for own, portion in _own_portions(settings, stage):
            conditions = _without_scores(portion).model_copy(update={"level": None})
            key = Share(of=conditions, drops=stage.drops and sorted(stage.drops), share=1).model_dump_json()
            parts[key] += math.inf if portion.scores or portion.licences else stage.tokens_of(own)
            least[key] = min(offered[f"{name}/{own}"], least.get(key, offered[f"{name}/{own}"]))
    shares = [
        Share.model_validate_json(key).model_copy(update={"share": share_for(wanted, least[key], longest)})
        for key, wanted in sorted(parts.items())
    ]
    return [one for one in shares if not any(_contains(other, one) for other in shares if other is not one)]


def _own_portions(settings: UsedSettings, stage: StageUse) -> Iterator[tuple[str, Portion]]:
    own = (settings.family, settings.level_name)
    return ((name, one) for name, one in stage.portions.items() if (one.family, one.level) == own)


def _contains(whole: Share, part: Share) -> bool:
    """Return whether the random subset of documents `whole` includes all of `part`, making it redundant."""
    return not whole.of.has_conditions and whole.drops in (None, part.drops) and whole.share >= part.share
