"""This module declares the assets that tokenize curated documents, and their checks.

Documents with images are tokenized once for each drop and resolution level. Text-only documents are tokenized
once for all levels, and need no image tokenizer.
"""

from __future__ import annotations

import json
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict, count_values, no_problems
from nextscale.assets.checks.kept_records import KEEPS_RECORDS, NOT_EMPTY
from nextscale.assets.job_asset import JobAsset, WrongResult
from nextscale.assets.partitions import level_of
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import open_table, read_manifest
from nextscale.jobs.common.formats.tar_reader import iter_documents
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.extract.settings import StageUse, TokensSettings, UsedSettings

SCHEDULES = b"nextscale.schedules"
"""The key in a token file's schema metadata that maps each scale schedule's name to {"cell", "grids"}."""

TOKENIZER = "tokenizer/joint"

_TEMPLATES = "dialogues now match chat templates whose markers end in a space or a think block"

_THOUGHTS = "the <think> block of an answer has the model's own tokens, and replaces the empty block"

_SIDES = WrongResult("an image whose text names a side in another language than English is not mirrored")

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


def _has_mirrored_side(documents: str, _folder: str, inputs: Mapping[str, Sequence[str]]) -> bool:
    """Return whether tokens were made from a document that a rule with only English words let be mirrored."""
    from nextscale.jobs.tokenize.extract.side_words import names_a_side_abroad

    return any(names_a_side_abroad(one) for folder in inputs[documents] for one in iter_documents(folder))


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
    if tokens.views and tokens.views.flip:
        version = str(int(common["version"]) + 1)
        note = _SIDES.only_if_found(partial(_has_mirrored_side, documents.key))
        common |= {"version": version, "corrections": common["corrections"] | {version: note}}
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


def _read_batches(output: Published, *columns: str) -> Iterator[tuple[pa.RecordBatch, dict[str, int]]]:
    """Yield small batches of an output's token files, with the number of tokens in each schedule."""
    for path in output.manifest.paths(".parquet"):
        if path == CATALOGUE:
            continue
        with open_table(storage.join(output.folder, path)) as file:
            schedules = json.loads(file.schema_arrow.metadata[SCHEDULES])
            lengths = {name: sum(h * w for h, w in s["grids"]) for name, s in schedules.items()}
            for batch in file.iter_batches(1024, columns=["sample_id", *columns], use_threads=False):
                yield batch, lengths


def _ids_in_range(output: Published) -> Verdict:
    codes = _codebook_size(output.inputs[TOKENIZER][0]) if TOKENIZER in output.inputs else 0
    limits = {
        "text_ids": ("<u4", int(output.manifest.metadata["text_vocabulary"])),
        "targets": ("<u2", codes),
        "changed_values": ("<u2", codes),
    }
    problems: list[str] = []
    largest = dict.fromkeys(limits, -1)
    for batch, _ in _read_batches(output, *limits):
        for column, (kind, size) in limits.items():
            values = batch[column].to_pylist()
            ids = np.frombuffer(b"".join(values), kind)
            largest[column] = max(largest[column], int(ids.max()) if len(ids) else -1)
            if not len(ids) or ids.max() < size:
                continue
            for id_, value in zip(batch["sample_id"].to_pylist(), values, strict=True):
                if value and (top := np.frombuffer(value, kind).max()) >= size:
                    problems.append(f"{id_:016x}: {column} has {top}, but there are {size} ids")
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
    arrays = ("targets", "changed_values", "text_ids")
    for batch, lengths in _read_batches(output, "segments", "changed", *arrays):
        segments, rows = batch["segments"].flatten(), pc.list_parent_indices(batch["segments"]).to_numpy()
        is_image, is_text = (np.asarray(pc.equal(segments.field("kind"), one)) for one in ("image", "text"))
        images, texts = images + int(is_image.sum()), texts + int((~is_image).sum())
        stated, wanted = segments.field("length").to_numpy(), np.zeros(len(rows), np.int64)
        wanted[is_image] = [lengths[one] for one in segments.field("schedule").filter(is_image).to_pylist()]
        expected, text_ids, misstated = (
            np.bincount(rows, weights, len(batch)).astype(np.int64)
            for weights in (wanted, stated * is_text, is_image & (stated != wanted))
        )
        targets, values, ids = (pc.binary_length(batch[name]).to_numpy() for name in arrays)
        changed = np.array([int.from_bytes(one).bit_count() for one in batch["changed"].to_pylist()])
        found, names = targets // 2, batch["sample_id"].to_pylist()
        is_whole = (found == expected) | (found == (views.count if views else 1) * expected)
        for row in np.flatnonzero((misstated > 0) | ~is_whole):
            problems.append(
                f"{names[row]:016x}: {found[row]} image tokens, its schedules say {expected[row]}"
            )
        for row in np.flatnonzero(changed * 2 != values):
            problems.append(f"{names[row]:016x}: {changed[row]} changed positions, {values[row] // 2} values")
        for row in np.flatnonzero(text_ids * 4 != ids):
            problems.append(f"{names[row]:016x}: {ids[row] // 4} text ids, its segments say {text_ids[row]}")
    fine = f"{images} images match their schedules, {texts} texts match their segments"
    return no_problems(problems, fine, images=images, texts=texts)


def _conservation(output: Published) -> Verdict:
    counts = output.manifest.counts
    handed_on = output.handed_on()
    statuses = count_values(output.table(CATALOGUE, ["status"])["status"])
    found = {"kept": counts.kept, "rejected": sum(counts.rejected.values()), "errored": counts.errored}
    ids = [id_ for batch, _ in _read_batches(output) for id_ in batch["sample_id"].to_pylist()]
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
