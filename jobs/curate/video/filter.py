"""The stage video/filtered: reject low-quality clips and duplicates, and downsample frequent classes.

The decisions are a pure function of the stored scores of the whole drop. The project's aesthetic and clarity
measures are not on the scales of the paper's models. Their limits are therefore ranks among the remaining
clips, such as "the best 30%" (paper 5.4).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import TEST, TEST_COPY
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import fold, whole_words
from nextscale.jobs.curate.catalogue import exact_duplicates, in_order, read_catalogue, reject, set_column
from nextscale.jobs.curate.pictures.decisions import by_worth
from nextscale.jobs.curate.pictures.duplicates import near_duplicates
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.pictures.measures import THUMBNAIL_COLUMNS
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates
from nextscale.jobs.curate.quotas import choose
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.split_copies import find_split_copies
from nextscale.jobs.curate.stages import publish_decided, read_scores
from nextscale.jobs.curate.video.copies import SIGNATURE, find_copies
from nextscale.jobs.curate.video.originals import CROP
from nextscale.jobs.curate.video.rules import RULES
from nextscale.jobs.curate.video.score import CROPPED_SCHEMA, HIDDEN, OPTIONAL, SCHEMA
from nextscale.jobs.curate.video.settings import VideoClass, VideoFilterSettings
from nextscale.jobs.curate.video.show import show_clips

FEW = 20
"""The minimum number of clips among which ranks are computed.

A smaller drop is treated as if it were padded with worse clips, because ranks among a few clips mean little.
"""

_RANKED_BY = {"looks_rank": "aesthetic", "clarity_rank": "sharpness"}


def run(spec: JobSpec[VideoFilterSettings], report: Reporter) -> Manifest:
    """Filter, deduplicate and downsample the drop's clips, and publish the catalogue and contact sheets."""
    folder = only_input(spec, "video/scored")
    schema = CROPPED_SCHEMA if CROP in read_catalogue(folder).column_names else SCHEMA
    scores = with_scores(read_scores(folder, pa.schema([*schema, *OPTIONAL]), THUMBNAIL_COLUMNS), spec)
    catalogue, quotas = decide(scores, spec.settings, spec.seed, find_split_copies([folder], TEST))
    show_clips(Output(spec.output), report, catalogue, folder)
    return publish_decided(spec, report, catalogue, folder, {"quotas": quotas}, "clips")


def decide(
    scores: pa.Table, settings: VideoFilterSettings, seed: int, tests: Mapping[str, str] = {}
) -> tuple[pa.Table, dict[str, Any]]:
    """Apply the quality rules, deduplication and class quotas to a table of clip scores.

    Args:
        tests: the name of the test clip of which a clip is a copy, by the copy's name.

    Returns:
        The catalogue, and the number of available clips and the quota of each class.
    """
    for number, rule in enumerate(RULES):
        if isinstance(rule.measure, str) and rule.measure in _RANKED_BY:
            earlier, _ = judge(scores, RULES[:number], settings.filters)
            scores = scores.append_column(
                rule.measure, pa.array(_rank_clips(scores, _RANKED_BY[rule.measure], earlier))
            )
    reasons, details = judge(scores, RULES, settings.filters, settings.scores)
    for row, name in enumerate(scores["source"].to_pylist() if tests else ()):
        if name in tests:
            reasons[row], details[row] = TEST_COPY, f"like {tests[name]}"
    ids = scores["sample_id"].to_pylist()
    for row, first in _find_duplicates(scores, reasons, settings.duplicates).items():
        reasons[row], details[row] = "near_duplicate", f"like {format_id(ids[first])}"
    for row, first in _find_trimmed_copies(scores, reasons).items():
        reasons[row], details[row] = "near_duplicate", f"mostly the footage of {format_id(ids[first])}"
    classes = classify(scores["caption"].to_pylist(), settings.classes)
    left = [row for row, reason in enumerate(reasons) if reason is None]
    available = Counter(classes[row] for row in left)
    quotas = {name: math.ceil(available[name] * one.keep) for name, one in settings.classes.items()}
    groups = [classes[row] for row in left]
    chosen = choose([ids[row] for row in left], groups, {"": len(left), **quotas}, seed)
    for row, keep in zip(left, chosen, strict=True):
        if not keep:
            name = classes[row]
            reasons[row], details[row] = (
                "over_quota",
                f"{name}: {available[name]}, the quota is {quotas[name]}",
            )
    catalogue = set_column(reject(scores, reasons, details), "class", classes, pa.string())
    figures = {name: {"available": available[name], "quota": quota} for name, quota in sorted(quotas.items())}
    return in_order(catalogue, HIDDEN), figures


def classify(captions: list[str | None], classes: dict[str, VideoClass]) -> list[str]:
    """Return the class whose keywords occur in each caption, or "" if there is none.

    If several classes match, the class with the smallest `keep` wins.
    """
    ranked = sorted(classes, key=lambda name: (classes[name].keep, name))
    patterns = [(name, whole_words(classes[name].words)) for name in ranked]
    texts = (fold(caption or "") for caption in captions)
    return [next((name for name, pattern in patterns if pattern.search(text)), "") for text in texts]


def _rank_clips(scores: pa.Table, measure: str, reasons: list[str | None]) -> npt.NDArray[np.float64]:
    """Return each clip's rank by a measure among the clips not yet rejected, as a fraction, best first.

    Clips that the source has rated get 0, so they always pass.
    """
    values, rated = scores[measure].to_numpy(), np.asarray(scores["rated"], bool)
    ours = np.sort(values[~rated & np.array([reason is None for reason in reasons], bool)])
    better = len(ours) - np.searchsorted(ours, values, side="right")
    return np.asarray(np.where(rated, 0.0, np.minimum(1.0, (better + 1) / max(len(ours), FEW))))


def _find_duplicates(scores: pa.Table, reasons: list[str | None], limits: Duplicates) -> dict[int, int]:
    """Map the row of each duplicate clip to the row of the clip that it duplicates.

    A duplicate is the same stretch of the same video, or a clip that looks like a clip of another video.
    Clips of one video may look alike, as with a fixed camera, and still show different things. Videos are
    compared by checksum, because a list may name the same video in every row.
    """
    rows = [row for row in by_worth(scores, Captions()) if reasons[row] is None]
    left = scores.take(pa.array(rows, pa.int64()))
    videos = left["sha256"].to_pylist()
    copies = exact_duplicates(list(zip(videos, left["start"].to_pylist(), strict=True)))
    alike = near_duplicates(Looks.of(left), limits.max_distance, limits.max_colour_difference)
    found = {}
    for place, (first, other) in enumerate(zip(copies, alike, strict=True)):
        if first is None and other is not None and videos[other] != videos[place]:
            first = other
        if first is not None:
            found[rows[place]] = rows[first]
    return found


def _find_trimmed_copies(scores: pa.Table, reasons: list[str | None]) -> dict[int, int]:
    """Map the row of each clip that mostly repeats footage of other videos to the row of one such clip.

    The video with more seconds left is preferred, so that an excerpt is the copy and its original stays.
    """
    if SIGNATURE not in scores.column_names:
        return {}
    rows = [row for row in by_worth(scores, Captions()) if reasons[row] is None]
    signatures, videos = (scores[name].to_pylist() for name in (SIGNATURE, "sha256"))
    lengths = Counter[str]()
    for row in rows:
        lengths[videos[row]] += len(signatures[row] or b"")
    rows.sort(key=lambda row: -lengths[videos[row]])
    copies = find_copies([signatures[row] for row in rows], [videos[row] for row in rows])
    return {rows[copy]: rows[original] for copy, original in copies.items()}
