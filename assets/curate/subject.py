"""This module declares the curation stages for subject-driven generation, and their checks.

The stages turn groups of images that appeared together into pairs of images that show the same subject.
"""

from __future__ import annotations

from collections import Counter

import pyarrow as pa

from nextscale.assets.checks import (
    ANSWERED,
    DECODABLE,
    DOCUMENTS,
    UNIQUE_IDS,
    Check,
    Published,
    Verdict,
    no_problems,
    thresholds_hold,
)
from nextscale.assets.curate.embedding_stages import StageEncoder
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.curate.vlm_stages import vlm_asset_fields
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import image_version_fields, list_verbatim_fixes
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.vlm.settings import SPEED_ONLY, SourceText
from nextscale.jobs.curate.pictures.rules import RULES as PICTURE_RULES
from nextscale.jobs.curate.pictures.settings import EmbedSettings, ScoreSettings
from nextscale.jobs.curate.pictures.thresholds import ENCODER, OWN, with_thresholds
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.curate.subject.rules import IN_LARGE_GROUP, RULES
from nextscale.jobs.curate.subject.settings import CandidateSettings, ConfirmSettings, GroupSettings
from nextscale.jobs.ingest.sources.settings import Source, without_fetch
from nextscale.jobs.recipe import Recipe

_NEIGHBOUR_CORRECTION = (
    "pairs are found by nearest neighbours, and less similar views of a subject are kept; for more of them, "
    "also set curation.subject.pairs_per_picture=5"
)


def assets(recipe: Recipe, listed: str | None = None) -> list[JobAsset]:
    """Return the curation assets for subject pairs, or an empty list if the recipe has no such source.

    Args:
        listed: the key of the asset that provides the image files. By default, the source decides it.
    """
    given = recipe.sources.given().get("subject")
    if given is None:
        return []
    listed = listed or records_asset(recipe, "subject")
    source, embedding = without_fetch(given), recipe.curation.subject.embedding(recipe.curation.t2i.embedding)
    curation, encoder = recipe.curation.subject, StageEncoder.of(recipe, embedding)
    limits = curation.filters
    embed = EmbedSettings(source=source, max_pixels=limits.max_pixels, embedding=embedding)
    scorers = recipe._scores_of("subject")
    scores = score_assets("subject/scored", scorers, source, limits.max_bytes)
    return [
        stage(
            "subject/scored",
            "curate.subject.score",
            (listed,),
            ScoreSettings(source=source, max_bytes=limits.max_bytes, max_pixels=limits.max_pixels),
            "Every decodable image, with its scores and its group.",
            **image_version_fields(source),
        ),
        encoder.embed(
            "subject", embed, "An embedding and an aesthetic score for each usable image.", "3", "4"
        ),
        *scores,
        stage(
            "subject/grouped",
            "curate.subject.group",
            ("subject/scored", *(one.key for one in scores)),
            GroupSettings(
                filters=limits,
                duplicates=curation.duplicates,
                max_group=curation.max_group,
                scores=bounds_of(scorers),
            ),
            "Images that pass every threshold, deduplicated within each group; single images are rejected.",
            (thresholds_hold(PICTURE_RULES, "filters"), GROUPS),
            version="3",
            corrections={"3": "large folders keep all their images, instead of `max_group` random ones"},
            only_decides=True,
        ),
        *_pairing_assets(recipe, source, encoder),
    ]


def _pairing_assets(recipe: Recipe, source: Source, encoder: StageEncoder) -> list[JobAsset]:
    curation = recipe.curation.subject
    # The encoder is known to be the project's own, so `auto` is resolved here. It then gives the same
    # fingerprint as the explicit value.
    if encoder.inputs:
        curation = with_thresholds(curation, {ENCODER: OWN})
    vlm = recipe.vlm if curation.judge == "vlm" else SourceText()
    pairs = (PAIRS_PER_PICTURE, EVERY_PAIR, NO_PAIR_TWICE, SAME_GROUP)
    return [
        stage(
            "subject/candidates",
            "curate.subject.candidates",
            ("subject/grouped", "subject/embedded", "subject/scored"),
            CandidateSettings(
                min_similarity=curation.min_similarity,
                max_similarity=curation.max_similarity,
                pairs_per_picture=curation.pairs_per_picture,
            ),
            "Pairs of images from the same group, neither too different nor too similar. "
            "From here on, a record is a pair.",
            (UNIQUE_IDS, thresholds_hold(RULES), *pairs, *encoder.threshold_checks("curation.subject")),
            records_from=(),
            version="3",
            corrections={"3": _NEIGHBOUR_CORRECTION},
            only_decides=True,
        ),
        stage(
            "subject/confirmed",
            "curate.subject.confirm",
            ("subject/candidates", "subject/grouped", "subject/scored"),
            ConfirmSettings(source=source, vlm=vlm, words=curation.words if vlm.kind == "source" else {}),
            "The curated documents: pairs that share a subject, with an instruction, as WebDataset tars.",
            (UNIQUE_IDS, ANSWERED, NO_PAIR_TWICE, SAME_GROUP, DOCUMENTS, PAIR_DOCUMENTS, DECODABLE),
            thresholds={"vlm": SPEED_ONLY},
            tokens="subject",
            latest_fixes=list_verbatim_fixes(source, recipe.curation.check_texts),
            **vlm_asset_fields(
                "4", vlm, {"4": "pairs without captions are not rejected as `dissimilar_captions`"}
            ),
        ),
    ]


def _groups(output: Published) -> Verdict:
    rows = output.kept()
    sizes = Counter(rows["group"].to_pylist())
    limit, large = output.settings.max_group, _find_large_groups(rows)
    problems = [f"group {group} kept a single image" for group, n in sizes.items() if n < 2]
    problems += [
        f"group {group} kept {n} images, but is not marked as larger than {limit}"
        for group, n in sizes.items()
        if n > limit and group not in large
    ]
    files = Counter(zip(rows["group"].to_pylist(), rows["sha256"].to_pylist(), strict=True))
    problems += [f"group {group} kept the same file {n} times" for (group, _), n in files.items() if n > 1]
    filters = output.settings.filters
    problems += [
        f"{row['source']} was kept beyond max_bytes or max_pixels"
        for row in rows.select(["source", "bytes", "width", "height"]).to_pylist()
        if row["bytes"] > filters.max_bytes or row["width"] * row["height"] > filters.max_pixels
    ]
    return no_problems(problems, f"{len(sizes)} groups of at least 2 images", groups=len(sizes))


def _find_large_groups(images: pa.Table) -> set[str]:
    """Return the groups that a catalogue of subject/grouped marks as too large to compare every pair."""
    if IN_LARGE_GROUP not in images.column_names:
        return set()
    return set(images.filter(images[IN_LARGE_GROUP])["group"].to_pylist())


def _pairs_per_picture(output: Published) -> Verdict:
    rows = output.kept()
    used = Counter(rows["reference"].to_pylist()) + Counter(rows["target"].to_pylist())
    most = output.settings.pairs_per_picture
    problems = [f"{source} is in {n} pairs, the limit is {most}" for source, n in used.items() if n > most]
    return no_problems(problems, f"{len(rows)} pairs, no image in more than {most}", pairs=len(rows))


def _group_of(output: Published) -> dict[str, str]:
    """Return a mapping from the record name of each image that can be paired to the image's group."""
    (folder,) = output.inputs["subject/grouped"]
    pictures = read_table(storage.join(folder, CATALOGUE), ["source", "status", "group"]).to_pylist()
    groups = {row["source"]: row["group"] for row in pictures if row["status"] == "kept"}
    # An image whose file changed during the run has no embedding, and cannot be paired.
    for embedded in output.inputs.get("subject/embedded", ()):
        for row in read_table(storage.join(embedded, CATALOGUE), ["source", "status"]).to_pylist():
            if row["status"] != "kept":
                groups.pop(row["source"], None)
    return groups


def _every_pair(output: Published) -> Verdict:
    """Check that no pair is listed twice, and that none is missing.

    A small group of n images must have n (n - 1) / 2 pairs. In a large group, every image must be in a pair.
    """
    group_of = _group_of(output)
    sizes = Counter(group_of.values())
    (folder,) = output.inputs["subject/grouped"]
    large = _find_large_groups(read_table(storage.join(folder, CATALOGUE), ["group", IN_LARGE_GROUP]))
    rows = output.table(CATALOGUE, ["group", "reference", "target"]).to_pylist()
    found = Counter(row["group"] for row in rows)
    distinct = {(row["group"], frozenset((row["reference"], row["target"]))) for row in rows}
    different = Counter(group for group, _ in distinct)
    problems = [
        f"group {group} has {sizes[group]} images, but {different[group]} pairs in {found[group]} rows"
        for group in sorted(sizes | found)
        if different[group] != found[group]
        or (group not in large and found[group] != sizes[group] * (sizes[group] - 1) // 2)
    ]
    unpaired = group_of.keys() - {source for _, pair in distinct for source in pair}
    problems += [f"{source} is in no pair" for source in sorted(unpaired) if sizes[group_of[source]] > 1]
    return no_problems(problems, f"{len(rows)} pairs of {len(sizes)} groups", pairs=len(rows))


def _no_pair_twice(output: Published) -> Verdict:
    rows = output.kept()
    sides = zip(rows["reference"].to_pylist(), rows["target"].to_pylist(), strict=True)
    pairs = Counter(frozenset(pair) for pair in sides)
    problems = [f"{' and '.join(sorted(pair))} are paired {n} times" for pair, n in pairs.items() if n > 1]
    problems += [f"{min(pair)} is paired with itself" for pair in pairs if len(pair) < 2]
    return no_problems(problems, f"{len(pairs)} pairs, each only once and in one direction", pairs=len(pairs))


def _same_group(output: Published) -> Verdict:
    group_of = _group_of(output)
    rows = output.kept().select(["source", "group", "reference", "target"]).to_pylist()
    problems = [
        f"{row['source']} is a pair of group {row['group']}, but its images are not in it"
        for row in rows
        if {group_of.get(row["reference"]), group_of.get(row["target"])} != {row["group"]}
    ]
    return no_problems(problems, f"{len(rows)} pairs, each from a single group", pairs=len(rows))


def _pair_documents(output: Published) -> Verdict:
    wanted = [("image", False), ("text", False), ("image", True)]
    problems: list[str] = []
    total = 0
    for _, name, document in output.documents():
        total += 1
        segments = document["segments"]
        if [(segment["kind"], segment["loss"]) for segment in segments] != wanted:
            form = "a reference, an instruction and a target, with only the target supervised"
            problems.append(f"{name} is not {form}")
            continue
        if segments[0]["sha256"] == segments[2]["sha256"]:
            problems.append(f"{name} has the same image as reference and target")
        if not segments[1]["text"].strip():
            problems.append(f"{name} has no instruction")
    return no_problems(
        problems, f"{total} documents have a reference and a different target", documents=total
    )


GROUPS = Check("groups_pairable", "Every group has at least two different images.", _groups)
PAIRS_PER_PICTURE = Check("pairs_per_picture", "No image is in too many pairs.", _pairs_per_picture)
EVERY_PAIR = Check(
    "every_pair",
    "Every pair of a small group, and every image of a large group, was considered.",
    _every_pair,
)
NO_PAIR_TWICE = Check("no_pair_twice", "No two images are paired twice, in either order.", _no_pair_twice)
SAME_GROUP = Check("same_group", "Both images of a pair come from the same group.", _same_group)
PAIR_DOCUMENTS = Check(
    "pair_documents",
    "Every document has a reference image, an instruction and a different target image.",
    _pair_documents,
)
