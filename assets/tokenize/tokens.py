"""This module declares the assets that tokenize curated documents, and their checks.

Documents with images are tokenized once for each drop and resolution level. Text-only documents are tokenized
once for all levels, and need no image tokenizer.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import numpy as np
import pyarrow.parquet as pq

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.checks.kept_records import KEEPS_RECORDS, NOT_EMPTY
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import level_of
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.tokenize.extract.settings import StageUse, TokensSettings, UsedSettings

SCHEDULES = b"nextscale.schedules"
"""The key in a token file's schema metadata that maps each scale schedule's name to {"cell", "grids"}."""

TOKENIZER = "tokenizer/joint"

_TEMPLATES = "dialogues now match chat templates whose markers end in a space or a think block"

_THOUGHTS = "the <think> block of an answer has the model's own tokens, and replaces the empty block"

_COPIES = "copies of an image or a text are held out together, also across families"

_UNHASHED_FOR_INTERLEAVED = {"tokens": {"min_psnr", "max_errored", "workers", "gpus_per_worker", "prefetch"}}
_UNHASHED_FOR_IMAGES = {**_UNHASHED_FOR_INTERLEAVED, "max_frames": True}
_UNHASHED_FOR_TEXTS = {"tokens": True, "context_mode": True, "read_again": True, "max_frames": True}


def assets(recipe: Recipe, curated: Sequence[JobAsset]) -> list[JobAsset]:
    """Return a tokenization asset for each curated dataset that some training stage uses."""
    published = (
        (documents, recipe.levels_of(_family(documents.key))) for documents in curated if documents.tokens
    )
    return [_asset(recipe, documents, levels) for documents, levels in published if levels]


def used_assets(recipe: Recipe, curated: Sequence[JobAsset]) -> list[JobAsset]:
    """Return the assets that determine which documents the trainings will use, so only those are tokenized.

    There is one asset for each family with images in some stage's mixture. The list is empty unless
    `tokens.only_used` is set.
    """
    families: dict[Family, list[JobAsset]] = {}
    for documents in curated if recipe.tokens.only_used else ():
        if documents.tokens and documents.has_images and recipe.levels_of(_family(documents.key)):
            families.setdefault(_family(documents.key), []).append(documents)
    return [
        JobAsset(
            key=f"used/{family}",
            group="used",
            job="nextscale.jobs.tokenize.extract.find_used:run",
            area=f"tokens/used-{family}",
            inputs=tuple(documents.key for documents in datasets),
            settings=partial(_used_settings, family),
            description=f"The subset of the {family} documents that training will use at one level.",
            partitioning="level",
            family=datasets[0].family,
            levels=recipe.levels_of(family),
        )
        for family, datasets in families.items()
    ]


def _used_settings(family: Family, recipe: Recipe, partition: str | None) -> UsedSettings:
    level = level_of(str(partition))
    stages = recipe.packed_stages.items()
    return UsedSettings(
        family=family,
        level_name=level,
        level=recipe.levels[level],
        max_frames=recipe.levels[level].max_frames,
        context_mode=recipe.model.context_mode,
        stages={name: StageUse.of(stage) for name, stage in stages if level in stage.levels_of(family)},
    )


def tokens_read(recipe: Recipe, stage: str, tokens: Sequence[JobAsset]) -> dict[str, tuple[str, ...]]:
    """Return a mapping from each token asset in a stage's mixture to the levels at which the stage reads it.

    Raises:
        UserError: no asset produces documents for a family in the mixture.
    """
    mixed = {one.family for one in recipe.packed_stages[stage].portions.values()}
    if missing := sorted(map(str, mixed - {_family(asset.inputs[0]) for asset in tokens})):
        what = f"no asset produces documents for {', '.join(missing)}"
        fix = "Remove its weight, or set `tokens` in the last stage of its curation"
        raise UserError(what, f"recipe, stages.{stage}.mixture", fix)
    families = {asset.key: _family(asset.inputs[0]) for asset in tokens}
    return {key: recipe.packed_stages[stage].levels_of(one) for key, one in families.items() if one in mixed}


def _family(documents: str) -> Family:
    """Return the family of a curated dataset, which is the first part of its asset key."""
    return documents.partition("/")[0]


def _may_have_answers(documents: JobAsset) -> bool:
    family = documents.family
    return not documents.has_images or (family is not None and "reply" in SPECS[family].texts.purposes)


def _asset(recipe: Recipe, documents: JobAsset, levels: tuple[str, ...]) -> JobAsset:
    tokens, is_cuda = recipe.tokens, recipe.tokens.device == "cuda"
    workers = tokens.workers or recipe.inference.workers
    common: dict[str, Any] = {
        "key": f"tokens/{documents.tokens}",
        "group": "tokens",
        "job": "nextscale.jobs.tokenize.extract.run:run",
        "area": f"tokens/{documents.tokens}",
        "records_from": (documents.key,),
        "settings": _settings,
        "family": documents.family,
        "version": "8",
        "corrections": {"8": _COPIES}
        | ({"7": _TEMPLATES} if recipe.model.text_tokenizer != "builtin" else {}),
    }
    if recipe.model.text_tokenizer != "builtin" and _may_have_answers(documents):
        common |= {"version": "9", "corrections": common["corrections"] | {"9": _THOUGHTS}}
    if not documents.has_images:
        return JobAsset(
            inputs=(documents.key,),
            description=f"The token ids of {documents.key}.",
            checks=(CONSERVATION, FEW_ERRORS, IDS_IN_RANGE, LENGTHS),
            thresholds=_UNHASHED_FOR_TEXTS,
            resources=Resources(workers=None if is_cuda else tokens.workers),
            **common,
        )
    is_interleaved = SPECS[_family(documents.key)].target == "interleaved"
    return JobAsset(
        inputs=(documents.key, TOKENIZER, *([f"used/{_family(documents.key)}"] if tokens.only_used else [])),
        description=f"The token ids of {documents.key}, with self-correction inputs.",
        partitioning="level" if documents.partitioning == "none" else "drop_level",
        levels=levels,
        checks=(CONSERVATION, FEW_ERRORS, IDS_IN_RANGE, LENGTHS, DECODED_BACK, KEEPS_RECORDS, NOT_EMPTY),
        thresholds=_UNHASHED_FOR_INTERLEAVED if is_interleaved else _UNHASHED_FOR_IMAGES,
        resources=Resources(workers=workers, gpus=tokens.gpus_per_worker if is_cuda else 0.0),
        **common,
    )


def _settings(recipe: Recipe, partition: str | None) -> TokensSettings:
    """Build the tokenization settings for a partition. Text is unpartitioned, and so gets no level."""
    level = level_of(partition) if partition else None
    return TokensSettings(
        tokens=recipe.tokens,
        text_tokenizer=recipe.model.text_tokenizer,
        context_mode=recipe.model.context_mode,
        read_again=recipe.model.read_again,
        level_name=level,
        level=recipe.levels[level] if level else None,
        max_frames=recipe.levels[level].max_frames if level else None,
    )


def _rows(
    output: Published, columns: list[str] | None = None
) -> Iterator[tuple[dict[str, Any], dict[str, int]]]:
    """Yield each row of an output's token files, with the number of tokens in each of the file's schedules.

    The files are read in small batches.
    """
    for path in output.manifest.paths(".parquet"):
        if path == CATALOGUE:
            continue
        with storage.open_input(storage.join(output.folder, path)) as stream:
            file = pq.ParquetFile(stream)
            schedules = json.loads(file.schema_arrow.metadata[SCHEDULES])
            lengths = {name: sum(h * w for h, w in s["grids"]) for name, s in schedules.items()}
            for batch in file.iter_batches(256, columns=columns):
                yield from ((row, lengths) for row in batch.to_pylist())


def _ids_in_range(output: Published) -> Verdict:
    codes = _codebook_size(output.inputs[TOKENIZER][0]) if TOKENIZER in output.inputs else 0
    limits = {
        "text_ids": ("<u4", int(output.manifest.metadata["text_vocabulary"])),
        "targets": ("<u2", codes),
        "changed_values": ("<u2", codes),
    }
    problems: list[str] = []
    largest = dict.fromkeys(limits, -1)
    for row, _ in _rows(output, ["sample_id", *limits]):
        for column, (kind, size) in limits.items():
            top = int(np.frombuffer(row[column], kind).max(initial=0)) if row[column] else -1
            largest[column] = max(largest[column], top)
            if top >= size:
                problems.append(f"{row['sample_id']:016x}: {column} has {top}, but there are {size} ids")
    fine = f"text ids up to {largest['text_ids']}, codes up to {largest['targets']}"
    return no_problems(problems, fine, **largest, codebook_size=codes)


def _codebook_size(tokenizer: str) -> int:
    """Return the codebook size from the `config.json` in a finished tokenizer's output folder."""
    (path,) = read_manifest(tokenizer).paths("config.json")
    return int(json.loads(storage.read_bytes(storage.join(tokenizer, path)))["codebook_size"])


def _lengths(output: Published) -> Verdict:
    problems: list[str] = []
    images = texts = 0
    views = output.settings.tokens.views
    for row, lengths in _rows(output):
        segments = [s for s in row["segments"] if s["kind"] == "image"]
        text_ids = sum(s["length"] for s in row["segments"] if s["kind"] == "text")
        images += len(segments)
        texts += len(row["segments"]) - len(segments)
        expected = sum(lengths[s["schedule"]] for s in segments)
        found = len(row["targets"]) // 2
        changed = int(np.unpackbits(np.frombuffer(row["changed"], np.uint8)).sum())
        name = f"{row['sample_id']:016x}"
        is_whole = found == expected or (views and found == views.count * expected)
        if any(s["length"] != lengths[s["schedule"]] for s in segments) or not is_whole:
            problems.append(f"{name}: {found} image tokens, its schedules say {expected}")
        if changed * 2 != len(row["changed_values"]):
            problems.append(f"{name}: {changed} changed positions, {len(row['changed_values']) // 2} values")
        if text_ids * 4 != len(row["text_ids"]):
            problems.append(f"{name}: {len(row['text_ids']) // 4} text ids, its segments say {text_ids}")
    fine = f"{images} images match their schedules, {texts} texts match their segments"
    return no_problems(problems, fine, images=images, texts=texts)


def _conservation(output: Published) -> Verdict:
    counts = output.manifest.counts
    handed_on = output.handed_on()
    rows = output.table(CATALOGUE, ["status", "reason"])
    statuses = Counter(rows["status"].to_pylist())
    found = {"kept": counts.kept, "rejected": sum(counts.rejected.values()), "errored": counts.errored}
    ids = [row["sample_id"] for row, _ in _rows(output, ["sample_id"])]
    problems = []
    if counts.total != handed_on:
        problems.append(f"{handed_on} documents were curated, {counts.total} went in")
    if statuses != Counter(found):
        problems.append(f"the catalogue says {dict(statuses)}, the manifest {counts.describe()}")
    if len(ids) != counts.kept:
        problems.append(f"the manifest says {counts.kept} documents, the files hold {len(ids)}")
    if len(set(ids)) != len(ids):
        problems.append(f"{len(ids) - len(set(ids))} documents appear twice")
    return no_problems(problems, counts.describe(), documents=len(ids), errored=counts.errored)


def _few_errors(output: Published) -> Verdict:
    counts, share = output.manifest.counts, output.settings.tokens.max_errored
    allowed = max(1, int(share * counts.total))
    passed = counts.errored <= allowed
    why = f"{counts.errored} of {counts.total} documents failed with an error, the limit is {allowed}"
    if not passed:
        why += f"; {CATALOGUE} says why. Once fixed, remove {output.folder} and run again"
    return Verdict(passed, why, {"errored": counts.errored, "allowed": allowed})


def _check_decoded_back(output: Published) -> Verdict:
    sample = output.manifest.metadata.get("decoded_back")
    if sample is None:
        return no_problems([], "no document has an image", pictures=0)
    psnr, floor = float(sample["psnr"]), output.settings.tokens.min_psnr
    why = f"{sample['pictures']} images have a PSNR of {psnr:.2f} dB, the minimum is {floor:g}"
    passed = math.isfinite(psnr) and psnr >= floor
    return Verdict(passed, why, {"pictures": sample["pictures"], "psnr": psnr})


IDS_IN_RANGE = Check(
    "ids_in_range", "Every id is in its vocabulary, every index in the codebook.", _ids_in_range
)
LENGTHS = Check("lengths_match", "Every image has as many tokens as its scale schedule.", _lengths)
CONSERVATION = Check(
    "conservation", "Every curated document is present once, rejected, or errored.", _conservation
)
FEW_ERRORS = Check("few_errors", "Hardly any documents failed with an error.", _few_errors)
DECODED_BACK = Check(
    "decoded_back", "Images decoded from their tokens resemble the originals.", _check_decoded_back
)
