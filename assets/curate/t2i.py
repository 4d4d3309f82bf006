"""This module declares the text-to-image curation stages and their checks.

The stages score, filter, balance, deduplicate and caption raw images, and write them as training documents.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.checks import (
    ANSWERED,
    DECODABLE,
    DOCUMENTS,
    DUPLICATES,
    ROUNDING,
    UNIQUE_IDS,
    Check,
    Published,
    Verdict,
    count_values,
    no_problems,
    spread,
    stored_embeddings,
    thresholds_hold,
)
from nextscale.assets.checks.folder_captions import FOLDER_CAPTIONS
from nextscale.assets.checks.held_out_captions import HELD_OUT_CAPTIONS
from nextscale.assets.curate.embedding_stages import StageEncoder
from nextscale.assets.curate.plugin_stages import per_record_asset, score_assets
from nextscale.assets.curate.vlm_stages import vlm_asset_fields
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import add_correction, image_version_fields
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.assets.tokenize.tokenizer import semantic_assets
from nextscale.infra.files import storage
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.infra.outputs.splits import REASONS, TEST
from nextscale.infra.words import letters
from nextscale.jobs.common.vlm.settings import SPEED_ONLY, fills_captions
from nextscale.jobs.curate.pictures.rules import RULES
from nextscale.jobs.curate.pictures.settings import Captions, EmbedSettings, ScoreSettings
from nextscale.jobs.curate.pictures.thresholds import with_thresholds
from nextscale.jobs.curate.scores.settings import CAPTIONER, bounds_of
from nextscale.jobs.curate.t2i.rules import SELECTION
from nextscale.jobs.curate.t2i.settings import (
    Balance,
    BalanceSettings,
    CaptionSettings,
    DeduplicateSettings,
    FilterSettings,
    LocateSettings,
    SelectSettings,
    TopicSettings,
    TypicalSettings,
)
from nextscale.jobs.ingest.sources.settings import Drawn, FolderSource, Source, without_fetch
from nextscale.jobs.recipe import Recipe

COMPARED = 128
"""The maximum number of evenly spaced images that the semantic duplicate check compares with all others."""

_COMPARED_DROPS = 16
"""The maximum number of earlier drops that the duplicate check reads, evenly spaced from the latest back."""

_CLASS_CORRECTION = (
    "a photo's class is found inside archives, and without folders such as `images` or `train`"
)
_TOPIC_CORRECTION = "a photo's class gives its topic if it has no caption, or if there is no taxonomy"
_COPIES_CORRECTION = (
    "mirrored, cropped and framed copies are found, if you run with "
    "`--set curation.t2i.altered_copies=across_drops`"
)
"""The note by which `status` tells an existing home of the setting. Only homes with a folder get it."""

_PREVIEWS = {
    f"t2i/{name}": f"curate.t2i.show:draw_{name}"
    for name in ("scored", "filtered", "selected", "typical", "topics", "deduplicated", "captioned")
} | {"t2i/shortlisted": "curate.t2i.show:draw_typical", "t2i/balanced": "curate.t2i.show:draw_topics"}

TOLERANCE = 0.02
"""The tolerance of the topic balance check, as a fraction of each topic's quota of images.

A topic should keep its quota, or all its images if it has fewer.
"""


def assets(recipe: Recipe, listed: str | None = None) -> list[JobAsset]:
    """Return the text-to-image curation assets and the semantic encoder's asset, in dependency order.

    The list is empty if the recipe has no such source.

    Args:
        listed: the key of the asset that provides the image files. By default, the source decides it.
    """
    if recipe.sources.t2i is None:
        return []
    listed = listed or records_asset(recipe, "t2i")
    curation, source = recipe.curation.t2i, without_fetch(recipe.sources.t2i)
    # The requirements on captions apply to filtering only if the source's own captions are used.
    captions = curation.captions if curation.captions.by == "source" and not curation.captioner else None
    first, semantic = _filter_assets(recipe, source, captions, listed), semantic_assets(recipe)
    choosing = _selection_assets(recipe, source, captions)
    choosing += _main_subject_assets(recipe, source, (choosing or first)[-1].key)
    rest = [
        *choosing,
        *_balance_assets(recipe, (choosing or first)[-1].key),
        *_document_assets(recipe, source, captions),
    ]
    is_last = any("t2i/captioned" in asset.inputs for asset in semantic)
    ordered = [*first, *rest, *semantic] if is_last else [*first, *semantic, *rest]
    return [replace(one, previews=_PREVIEWS.get(one.key, "")) for one in ordered]


def _filter_assets(recipe: Recipe, source: Source, captions: Captions | None, listed: str) -> list[JobAsset]:
    curation, limits = recipe.curation.t2i, recipe.curation.t2i.filters
    scorers = recipe._scores_of("t2i")
    scores = score_assets("t2i/scored", scorers, source, limits.max_bytes)
    bounds = bounds_of(scorers)
    return [
        stage(
            "t2i/scored",
            "curate.t2i.score",
            (listed,),
            ScoreSettings(source=source, max_bytes=limits.max_bytes, max_pixels=limits.max_pixels),
            "Every record, decoded, scored and hashed, before any threshold is applied.",
            (SCORES,),
            **image_version_fields(source),
        ),
        *scores,
        stage(
            "t2i/filtered",
            "curate.t2i.filter",
            ("t2i/scored", *(one.key for one in scores)),
            FilterSettings(
                filters=limits,
                duplicates=curation.duplicates,
                captions=captions,
                scores=bounds,
                altered_copies=True if curation.altered_copies else None,
            ),
            "Images that pass every quality threshold, without exact or near duplicates.",
            (UNIQUE_IDS, thresholds_hold(RULES, "filters"), DUPLICATES),
            only_decides=True,
            **add_correction({"version": "2"}, source, "3", _COPIES_CORRECTION, FolderSource),
        ),
    ]


def _selection_assets(recipe: Recipe, source: Source, captions: Captions | None) -> list[JobAsset]:
    curation = recipe.curation.t2i
    if (embedding := curation.embedded) is None:
        return []
    encoder = StageEncoder.of(recipe, embedding)
    embed = EmbedSettings(source=source, max_pixels=curation.filters.max_pixels, embedding=embedding)
    fitting = encoder.threshold_checks("curation.t2i.selection")
    return [
        encoder.embed(
            "t2i", embed, "An embedding and an aesthetic score for each decodable image.", "2", "3"
        ),
        stage(
            "t2i/selected",
            "curate.t2i.select",
            ("t2i/filtered", "t2i/embedded", "t2i/scored"),
            SelectSettings(selection=curation.selection, captions=captions),
            "Images selected by aesthetic score and semantic deduplication.",
            (UNIQUE_IDS, thresholds_hold(SELECTION, "selection"), MEANINGS, DUPLICATES, *fitting),
            version="3",
            only_decides=True,
        ),
    ]


def _main_subject_assets(recipe: Recipe, source: Source, kept: str) -> list[JobAsset]:
    curation, inference = recipe.curation.t2i, recipe._inference
    if (section := curation.main_subject) is None:
        return []
    locate = LocateSettings(
        source=source,
        max_pixels=curation.filters.max_pixels,
        encoder=section.encoder,
        min_side=section.min_side,
    )
    resources, shortlisting = Resources(workers=inference.workers, gpus=inference.gpus), []
    if section.shortlist and section.max_images:
        shortlisting = [
            stage(
                "t2i/surveyed",
                "curate.t2i.main_subject.locate",
                ("t2i/scored",),
                locate.model_copy(update={"coarse": True}),
                "A coarse measure of each decodable image's main subject, and its embedding.",
                resources=resources,
            ),
            stage(
                "t2i/shortlisted",
                "curate.t2i.main_subject.typical",
                (kept, "t2i/surveyed", "t2i/scored"),
                TypicalSettings(crop=False, max_images=round(section.shortlist * section.max_images)),
                "The images of each folder that seem typical enough to be measured in full.",
                (UNIQUE_IDS,),
                version="2",
                corrections={"2": _CLASS_CORRECTION},
                only_decides=True,
            ),
        ]
        kept = "t2i/shortlisted"
    return [
        *shortlisting,
        stage(
            "t2i/located",
            "curate.t2i.main_subject.locate",
            (kept, "t2i/scored") if shortlisting else ("t2i/scored",),
            locate,
            "The square around the main subject of each image, and its embedding.",
            resources=resources,
        ),
        stage(
            "t2i/typical",
            "curate.t2i.main_subject.typical",
            (kept, "t2i/located", "t2i/scored"),
            TypicalSettings(
                crop=section.crop, max_images=section.max_images, crop_captioned=section.crop_captioned
            ),
            "The typical images of each folder, with their crops.",
            (UNIQUE_IDS,),
            version="2",
            corrections={"2": f"{_CLASS_CORRECTION}, and photos with their own caption are not cropped"},
            only_decides=True,
        ),
    ]


def _balance_assets(recipe: Recipe, kept: str) -> list[JobAsset]:
    curation, topics = recipe.curation.t2i, recipe.curation.t2i.topics
    embedding = curation.embedded if topics.by == "picture" else None
    encoder = StageEncoder.of(recipe, embedding)
    return [
        stage(
            "t2i/topics",
            "curate.t2i.topics",
            (kept, "t2i/embedded", *encoder.inputs) if topics.by == "picture" else (kept,),
            TopicSettings(
                topics=topics, order=topics._order, embedding=embedding, pretrained=encoder.pretrained
            ),
            "A topic for each image.",
            (UNIQUE_IDS, TOPICS),
            **add_correction({"version": "3"}, recipe.sources.given()["t2i"], "4", _TOPIC_CORRECTION),
            only_decides=True,
        ),
        stage(
            "t2i/balanced",
            "curate.t2i.balance",
            ("t2i/topics",),
            BalanceSettings(balance=curation.balance),
            "Images resampled to a flatter topic distribution, or to quotas.",
            (UNIQUE_IDS, TOPIC_SHARE, QUOTAS),
            only_decides=True,
        ),
    ]


def _document_assets(recipe: Recipe, source: Source, captions: Captions | None) -> list[JobAsset]:
    curation, plugin = recipe.curation.t2i, recipe.curation.t2i.captioner
    captioner = recipe.vlm if not plugin and (captions is None or fills_captions(recipe.vlm)) else None
    max_bytes, subject = curation.filters.max_bytes, curation.main_subject
    crops = (
        subject.model_copy(update={"max_images": None, "shortlist": None})
        if subject and subject.crop
        else None
    )
    altered_across_drops = curation.across_drops and curation.altered_copies == "across_drops"
    fields = vlm_asset_fields("4", captioner)
    has_folder_captions = "{folder}" in (curation.captions.fallback or "")
    if has_folder_captions or (crops and captioner):
        fields |= add_correction(fields, source, "6", f"{_CLASS_CORRECTION}, and a model captions the crop")
    if has_folder_captions:
        fields["latest_fixes"] = ("captions skip folders such as 100APPLE and dates",)
    tested = add_correction({}, source, "2", "copies of test images are rejected")
    folder_checks = (FOLDER_CAPTIONS,) if has_folder_captions else ()
    split_checks = () if isinstance(source, Drawn) else (HELD_OUT_CAPTIONS,)
    described = [per_record_asset(CAPTIONER, "t2i/scored", plugin, source, max_bytes)] if plugin else []
    return [
        stage(
            "t2i/deduplicated",
            "curate.t2i.deduplicate",
            ("t2i/balanced", "t2i/scored", *(("t2i/embedded",) if curation.similar_across_drops else ())),
            DeduplicateSettings(
                duplicates=curation.duplicates,
                captions=None if captioner else captions,
                min_similarity=curation.selection.min_similarity if curation.similar_across_drops else None,
                altered_copies=True if altered_across_drops else None,
            ),
            "Images deduplicated against earlier drops.",
            (UNIQUE_IDS, EARLIER_COPIES),
            earlier_drops=curation.across_drops,
            only_decides=True,
            **add_correction(tested, source, "3", "crops of test images are rejected"),
        ),
        *described,
        stage(
            "t2i/captioned",
            "curate.t2i.caption",
            ("t2i/deduplicated", *(one.key for one in described)),
            CaptionSettings(source=source, captions=curation.captions, vlm=captioner, crops=crops),
            "The curated documents: images with clean captions, as WebDataset tars.",
            (UNIQUE_IDS, ANSWERED, DECODABLE, DOCUMENTS, CAPTIONS, *split_checks, *folder_checks),
            thresholds={"vlm": SPEED_ONLY},
            tokens="t2i",
            **fields,
        ),
    ]


def _scores(output: Published) -> Verdict:
    """Check that kept images have all scores and are within the size limits.

    Images that were not kept must have no scores, except for those of the test split.
    """
    limits, rows = output.settings, output.catalogue()
    kept = rows.filter(pc.equal(rows["status"], "kept"))
    measures = [field.name for field in kept.schema if pa.types.is_floating(field.type)]
    pixels = pc.field("width").cast(pa.int64()) * pc.field("height")
    is_whole = (pc.field("sha256") != "") & pc.field("perceptual_hash").is_valid() & (pixels != 0)

    def list_failing(condition: pc.Expression) -> Any:
        return kept.filter(condition.is_null() | ~condition).to_pylist()

    problems = [
        f"{row['source']}: no {name}"
        for name in measures
        for row in list_failing(pc.is_finite(pc.field(name)))
    ]
    problems += [f"{row['source']}: no size, checksum or hash" for row in list_failing(is_whole)]
    problems += [
        f"{row['source']}: {row['bytes']} bytes were decoded, the limit is {limits.max_bytes}"
        for row in list_failing(pc.field("bytes") <= limits.max_bytes)
    ]
    problems += [
        f"{row['source']}: {row['width']}x{row['height']} pixels, the limit is {limits.max_pixels}"
        for row in kept.filter(pixels > limits.max_pixels).to_pylist()
    ]
    problems += [
        f"{row['source']} was rejected as {row['reason']} although it has scores"
        for row in rows.filter((pc.field("status") != "kept") & pc.field("width").is_valid()).to_pylist()
        if row["reason"] != REASONS[TEST]
    ]
    return no_problems(problems, f"{len(kept)} images, each with {len(measures)} scores", kept=len(kept))


def _earlier_copies(output: Published) -> Verdict:
    rows = output.catalogue("source", "detail", "duplicate_of")
    copies = {row["duplicate_of"]: row for row in rows.filter(rows["duplicate_of"].is_valid()).to_pylist()}
    earlier = output.inputs.get(output.manifest.asset, [])
    read = spread(earlier[::-1], _COMPARED_DROPS)
    kept_ids, wanted = output.kept("sample_id")["sample_id"].to_numpy(), set(copies)
    if len(read) < len(earlier):
        endings = tuple(f" of {read_manifest(folder).partition}" for folder in read)
        wanted = {id_ for id_, row in copies.items() if row["detail"].endswith(endings)}
    problems, known = [], pa.array(np.append(kept_ids, np.array([*wanted], np.uint64)))
    for folder in read:
        looks = read_table(storage.join(folder, "data/looks.parquet"), ["sample_id"])
        ids = looks["sample_id"].filter(pc.is_in(looks["sample_id"], known)).to_numpy()
        repeated = np.unique(kept_ids[np.isin(kept_ids, ids)]).tolist()
        problems += [f"{id_:016x} was already kept in an earlier drop" for id_ in repeated]
        wanted -= set(ids.tolist())
    lost = (copies[id_]["source"] for id_ in sorted(wanted))
    problems += [f"{source} was rejected, but no earlier drop has a copy" for source in lost]
    return no_problems(problems, f"{len(copies)} images have copies in earlier drops", copies=len(copies))


def _check_semantic_duplicates(output: Published) -> Verdict:
    """Check that no two kept images are semantic duplicates.

    Only an evenly spaced sample of the kept images is compared with all the others.
    """
    limit = with_thresholds(output.settings.selection, output.manifest.metadata).min_similarity
    sources = output.kept("source")["source"].to_pylist()
    problems: list[str] = []
    if limit is not None:
        (folder,) = output.inputs["t2i/embedded"]
        chosen, every = set(spread(sources, COMPARED)), set(sources)
        vectors = {
            source: vector_D.copy()  # A view would keep the whole batch in memory.
            for table, vectors_ND in stored_embeddings(folder)
            for source, vector_D in zip(table["source"].to_pylist(), vectors_ND, strict=True)
            if source in chosen
        }
        others, chosen_MD = [*vectors], np.array([*vectors.values()])
        for table, vectors_ND in stored_embeddings(folder) if vectors else ():
            names = table["source"].to_pylist()
            problems += [
                f"{names[row]} and {others[other]} were both kept, but their similarity exceeds {limit:g}"
                for row, other in np.argwhere(vectors_ND @ chosen_MD.T > limit + ROUNDING)
                if names[row] in every and names[row] != others[other]
            ]
    return no_problems(problems, f"{len(sources)} images, no semantic duplicates", kept=len(sources))


def _topics(output: Published) -> Verdict:
    topics = output.settings.topics
    known = {*topics.taxonomy, topics.other}
    found = count_values(output.kept("topic")["topic"])
    problems = [
        f"{n} images have topic {topic!r}"
        for topic, n in found.items()
        if topics.taxonomy and topic not in known
    ]
    return no_problems(problems, f"{found.total()} images in {len(found)} topics", topics=len(found))


def _check_topic_share(output: Published) -> Verdict:
    topics = count_values(output.kept("topic")["topic"])
    largest, number = topics.most_common(1)[0] if topics else ("", 0)
    share = number / max(1, topics.total())
    limit = output.settings.balance.max_share
    # A limit below 1 / (number of topics) cannot be met. The job then removes nothing, and reports that.
    possible = limit * len(topics) >= 1
    problems = []
    if possible and share > limit + 1e-9:
        problems.append(f"topic {largest!r} has {share:.1%}, the limit is {limit:.1%}")
    return no_problems(problems, f"the largest topic has {share:.1%}", largest_share=share, limit=limit)


def _quotas(output: Published) -> Verdict:
    available = count_values(output.catalogue("topic")["topic"])
    found = count_values(output.kept("topic")["topic"])
    quotas: dict[str, dict[str, int]] = output.manifest.metadata["quotas"]
    problems = [
        f"topic {topic!r}: {found[topic]} kept of {available[topic]}, but recorded as {row}"
        for topic, row in quotas.items()
        if (found[topic], available[topic]) != (row["kept"], row["available"])
    ]
    problems += [
        f"topic {topic!r} kept {row['kept']} of {row['available']}, its quota is {row['quota']}"
        for topic, row in quotas.items()
        if abs(row["kept"] - min(row["quota"], row["available"])) > TOLERANCE * row["quota"]
    ]
    problems += [f"topic {topic!r} has no recorded quota" for topic in available if topic not in quotas]
    problems += _off_target({topic: row["quota"] for topic, row in quotas.items()}, output.settings.balance)
    short = sum(row["short"] for row in quotas.values())
    fine = f"{len(quotas)} topics meet their quotas, {short} images short"
    return no_problems(problems, fine, topics=len(quotas), short=short)


def _off_target(quotas: dict[str, int], balance: Balance) -> list[str]:
    """Return a message for each topic whose quota misses the target distribution by more than one image."""
    if balance.target is None:
        return []
    weights = dict.fromkeys(quotas, 1.0) if balance.target == "even" else balance.target
    whole, total = sum(weights.values()), sum(quotas.values())
    ideal = {topic: total * weights.get(topic, 0.0) / whole for topic in quotas}
    return [
        f"topic {topic!r} has a quota of {quota}, but its target weight gives {ideal[topic]:.1f}"
        for topic, quota in quotas.items()
        if abs(quota - ideal[topic]) > 1
    ]


def _captions(output: Published) -> Verdict:
    limits, rows = output.settings.captions, output.kept("source", "text")
    texts = zip(rows["source"].to_pylist(), rows["text"].fill_null("").to_pylist(), strict=True)
    problems = [
        f"{source}: a caption of {len(text)} characters"
        for source, text in texts
        if letters(text) < limits.min_characters or len(text) > limits.max_characters
    ]
    return no_problems(problems, f"{len(rows)} captions within their limits", captions=len(rows))


SCORES = Check("scores_whole", "Every decoded image has all scores, and is within the size limits.", _scores)
EARLIER_COPIES = Check(
    "earlier_copies_stay",
    "An image is rejected as a copy if, and only if, an earlier drop has it.",
    _earlier_copies,
)
MEANINGS = Check("meanings_differ", "No two kept images are semantic duplicates.", _check_semantic_duplicates)
TOPICS = Check("topics_known", "Every kept record has one of the recipe's topics.", _topics)
TOPIC_SHARE = Check("topic_share", "No topic exceeds its share of the kept records.", _check_topic_share)
QUOTAS = Check("quotas_kept", "Each topic keeps its quota, or all of its images if it has fewer.", _quotas)
CAPTIONS = Check("captions_within_limits", "Published captions have the required length.", _captions)
