"""Compute a model's image quality and memorisation metrics, for `evaluation/<stage>/metrics`.

docs/reference/evaluation.md describes the protocol. A metric that cannot be computed is explained under
`missing` in the results, and all other metrics are still computed.

Shapes: N images, P prompts, D width of an embedding.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from pathlib import PurePath
from statistics import fmean, median
from typing import Any

import pyarrow as pa
import torch
from torch import Tensor
from torch.nn import functional

from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import UNAVAILABLE, Manifest, Output, digest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.evaluate.embed import PIXELS, PROMPTS, JudgeEmbeddings, embed
from nextscale.jobs.evaluate.image_sets import SEARCHED, Sets, make_sets, square_schedule
from nextscale.jobs.evaluate.metrics_table import CHANCE, OWN, REAL, SHUFFLED, TRAINING, as_markdown
from nextscale.jobs.evaluate.real_images import Split, read_split
from nextscale.jobs.evaluate.scores import find_copies, frechet_distance, precision_recall, prompt_agreement
from nextscale.jobs.evaluate.settings import ENCODER, FID, LEAST_IMAGES, TEXT_ENCODER, MetricsSettings
from nextscale.jobs.evaluate.sheets import Rows, sheets
from nextscale.model.hub import PIN

IMAGES_SCHEMA = pa.schema(
    [
        *((name, pa.string()) for name in ("set", "prompt", "sample_id", "path")),
        *((name, pa.float64()) for name in ("cosine", "picked", "pixel_distance", "encoder_distance")),
        *((name, pa.string()) for name in ("pixel_nearest", "encoder_nearest")),
        ("copy", pa.bool_()),
    ]
)

_MAX_RETRIEVAL_PROMPTS = 100
"""The maximum number of candidate prompts for each image in the retrieval accuracy."""

_SUMMARIES: dict[str, Callable[[list[float]], float]] = {
    "cosine": fmean,
    "picked": fmean,
    "copy": fmean,
    "pixel_distance": median,
    "encoder_distance": median,
}

_OF_SETS = "Fréchet distance, precision and recall"
_SCORES_OF = {
    ENCODER: f"{_OF_SETS}, and nearest neighbours by the encoder",
    TEXT_ENCODER: "CLIP score and retrieval accuracy",
    FID: "FID",
}


def run(spec: JobSpec[MetricsSettings], report: Reporter) -> Manifest:
    """Generate images from held-out and training captions, and score them alongside real images.

    Raises:
        UserError: an input is damaged, or the model has diverged.
    """
    settings, output = spec.settings, Output(spec.output)
    with computing_on(settings.metrics.threads):
        split = read_split(spec, report)
        sets, receipts = make_sets(spec, split, report)
        release_freed_memory()
        prompts = _distinct_prompts(sets)
        judged = embed(sets, list(prompts.values()), settings, output, report, Runner.of(spec), spec.cache)
        rows = _score_images(sets, list(prompts), judged.embeddings)
        scores = _score_sets(rows, judged.embeddings)
    schedule = square_schedule(settings)
    figures = {
        "scores": scores,
        "missing": list(_explain_missing(split, sets, judged, settings)),
        UNAVAILABLE: list(judged.failures),
        "size": f"{schedule.width}x{schedule.height}",
        "among": min(_MAX_RETRIEVAL_PROMPTS, len(prompts)),
        "searched": len(split.training),
        "trained": split.trained,
        **_judges(settings, judged),
    }
    for name, sheet in sheets(sets, rows):
        report.picture(name, output.picture(name, sheet))
    table = pa.Table.from_pylist([row for some in rows.values() for row in some], schema=IMAGES_SCHEMA)
    files = [
        output.publish_table("data/images.parquet", table),
        output.publish("data/report.md", as_markdown(figures).encode()),
        *(file for receipt in receipts for file in receipt.files),
        *judged.files,
    ]
    return commit(spec, files, sum((receipt.counts for receipt in receipts), Counts()), figures)


def _normalise_prompt(prompt: str) -> str:
    """Normalise a prompt's case, spaces and final punctuation, so that `A bear.` equals `a  bear`."""
    return re.sub(r"\s+", " ", prompt.casefold()).strip(" .!")


def _distinct_prompts(sets: Sets) -> dict[str, str]:
    """Return the distinct prompts of the scored sets, by their normalised form, in pseudo-random order."""
    found = {
        _normalise_prompt(one.prompt): one.prompt for name in sets if name != SEARCHED for one in sets[name]
    }
    return {plain: found[plain] for plain in sorted(found, key=digest)}


def _score_images(sets: Sets, prompts: list[str], embeddings: Mapping[str, Mapping[str, Tensor]]) -> Rows:
    """Compute each image's prompt agreement and nearest training image. Return one row per image, by set."""
    rows, numbers = Rows(), {prompt: number for number, prompt in enumerate(prompts)}
    texts = embeddings.get(TEXT_ENCODER, {})
    spaces = {"pixel": embeddings[PIXELS]}
    if ENCODER in embeddings:
        spaces["encoder"] = {name: functional.normalize(one) for name, one in embeddings[ENCODER].items()}
    for name in (name for name in sets if name != SEARCHED):
        own = rows[name] = [
            dict[str, Any](set=name, prompt=one.prompt, sample_id=one.sample_id, path=one.path)
            for one in sets[name]
        ]
        if name in texts:
            own_N = torch.tensor([numbers[_normalise_prompt(one.prompt)] for one in sets[name]])
            agreement = prompt_agreement(texts[name], texts[PROMPTS], own_N, _MAX_RETRIEVAL_PROMPTS)
            for row, cosine, picked in zip(own, *agreement, strict=True):
                row.update(cosine=float(cosine), picked=float(picked) if len(prompts) > 1 else None)
        for space, found in spaces.items() if SEARCHED in sets else ():
            for row, distance, nearest, is_copy in zip(
                own, *find_copies(found[name], found[SEARCHED]), strict=True
            ):
                row[f"{space}_distance"] = float(distance)
                row[f"{space}_nearest"] = sets[SEARCHED][int(nearest)].sample_id
                row["copy"] = row.get("copy") or bool(is_copy)
    return rows


def _score_sets(rows: Rows, embeddings: Mapping[str, Mapping[str, Tensor]]) -> dict[str, dict[str, float]]:
    """Compute the aggregate metrics of each image set, and return them by the report's column name."""
    scores = defaultdict[str, dict[str, float]](dict)
    for name, own in rows.items():
        column, count = scores[CHANCE if name == SHUFFLED else name], len(own)
        column["images"] = count
        for score, summarise in _SUMMARIES.items():
            if own[0].get(score) is not None:
                column[score] = summarise([row[score] for row in own])
        # The user's own prompts may be unrelated to the data, so their distribution is not compared with it.
        if name == OWN or count < LEAST_IMAGES:
            continue
        if found := embeddings.get(ENCODER):
            pair = found[name], found[SEARCHED][:count]
            column["frechet_distance"] = frechet_distance(*pair)
            column["precision"], column["recall"] = precision_recall(*pair)
        if found := embeddings.get(FID):
            column["fid"] = frechet_distance(found[name], found[SEARCHED][:count])
    texts = embeddings.get(TEXT_ENCODER, {})
    if (count := len(texts.get(PROMPTS, ()))) > 1:
        name = next(name for name in (REAL, TRAINING, OWN) if name in texts)
        # The chance level is the mean cosine between each image and all prompts except its own.
        every = float(functional.normalize(texts[name]).mean(0) @ texts[PROMPTS].sum(0))
        scores[CHANCE]["cosine"] = (every - scores[name]["cosine"]) / (count - 1)
        scores[CHANCE]["picked"] = 1 / min(_MAX_RETRIEVAL_PROMPTS, count)
    return dict(scores)


def _explain_missing(
    split: Split, sets: Sets, judged: JudgeEmbeddings, settings: MetricsSettings
) -> Iterator[str]:
    """Yield a message for each metric that could not be computed, with the reason and the remedy."""
    for judge, error in judged.failures.items():
        yield f"Missing: {_SCORES_OF[judge]}. {str(error).rstrip('.')}. The next run tries again."
    if len(judged.embeddings.get(TEXT_ENCODER, {}).get(PROMPTS, ())) == 1:
        yield "Missing: retrieval accuracy. All captions are the same."
    held_out, hold_more = (
        len(sets.get(REAL, ())),
        "Raise packing.held_out, which retrains the model, or add images.",
    )
    if not split.training:
        yield "Missing: every score that needs real images. The model was not trained on captioned images."
    elif not held_out:
        yield f"Missing: the ceilings and held-out captions. No image is held out. {hold_more}"
    if not split.training or not settings.judges.keys() & {ENCODER, FID}:
        return
    needed = f"They need {LEAST_IMAGES} images"
    if settings.metrics.samples < LEAST_IMAGES:
        yield f"Missing: {_OF_SETS}. {needed}. Raise metrics.samples."
    elif len(split.training) < LEAST_IMAGES:
        yield f"Missing: {_OF_SETS}. {needed} in the training set, not {len(split.training)}. Add images."
    elif 0 < held_out < LEAST_IMAGES:
        yield f"Missing: {_OF_SETS} of held-out images. {needed}, not {held_out}. {hold_more}"


def _judges(settings: MetricsSettings, judged: JudgeEmbeddings) -> dict[str, str]:
    """Return the name and input resolution of each encoder that the metrics used, as a short text.

    Absolute paths are cut to their last part, because the description ends up in the model card.
    """
    names = {judge: name.partition(PIN)[0] for judge, (name, _) in settings.judges.items()}
    names = {
        judge: PurePath(name).name if PurePath(name).is_absolute() else name for judge, name in names.items()
    }
    return {
        judge.rpartition(".")[2]: f"{name} at {judged.sizes[judge]} pixels"
        for judge, name in names.items()
        if judge in judged.sizes
    }
