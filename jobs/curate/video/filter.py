"""video/filtered: reject short, small, plain and unclear clips, duplicates, and what there is too much of.

A pure function of the stored scores, which sees the whole drop. Our measures are not on the scales of the
paper's models, so their limits are ranks among the clips that are left: "the best 30%" (paper 5.4).
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.document import format_id
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import exact_duplicates, in_order, read_catalogue, reject, set_column
from nextscale.jobs.curate.pictures.decisions import by_worth
from nextscale.jobs.curate.pictures.duplicates import near_duplicates
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.pictures.measures import HIDDEN
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates
from nextscale.jobs.curate.quotas import choose
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.stages import publish_decided, read_scores
from nextscale.jobs.curate.video.originals import CROP
from nextscale.jobs.curate.video.rules import RULES
from nextscale.jobs.curate.video.score import CROPPED_SCHEMA, SCHEMA
from nextscale.jobs.curate.video.settings import VideoClass, VideoFilterSettings
from nextscale.jobs.curate.video.show import show_clips
from nextscale.jobs.media.words import fold, whole_words

FEW = 20
"""A smaller drop is treated as if it had this many clips, the others worse: a third of three says nothing."""

_RANKED_BY = {"looks_rank": "aesthetic", "clarity_rank": "sharpness"}


def run(spec: JobSpec[VideoFilterSettings], report: Reporter) -> Manifest:
    """Filter the drop's clips; publish the catalogue and contact sheets."""
    folder = only_input(spec, "video/scored")
    schema = CROPPED_SCHEMA if CROP in read_catalogue(folder).column_names else SCHEMA
    scores = with_scores(read_scores(folder, schema, ("thumbnail",)), spec)
    catalogue, quotas = decide(scores, spec.settings, spec.seed)
    show_clips(Output(spec.output), report, catalogue, folder)
    return publish_decided(spec, report, catalogue, folder, {"quotas": quotas}, "clips")


def decide(scores: pa.Table, settings: VideoFilterSettings, seed: int) -> tuple[pa.Table, dict[str, Any]]:
    """The catalogue for a table of scores, and for each class how many clips there are and may be kept."""
    for number, rule in enumerate(RULES):
        if isinstance(rule.measure, str) and rule.measure in _RANKED_BY:
            earlier, _ = judge(scores, RULES[:number], settings.filters)
            scores = scores.append_column(
                rule.measure, pa.array(_places(scores, _RANKED_BY[rule.measure], earlier))
            )
    reasons, details = judge(scores, RULES, settings.filters, settings.scores)
    ids = scores["sample_id"].to_pylist()
    for row, first in _copies(scores, reasons, settings.duplicates).items():
        reasons[row], details[row] = "near_duplicate", f"like {format_id(ids[first])}"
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
    """The class of each caption, or an empty string; of several, the one with the smallest share."""
    ranked = sorted(classes, key=lambda name: (classes[name].keep, name))
    patterns = [(name, whole_words(classes[name].words)) for name in ranked]
    texts = (fold(caption or "") for caption in captions)
    return [next((name for name, pattern in patterns if pattern.search(text)), "") for text in texts]


def _places(scores: pa.Table, measure: str, reasons: list[str | None]) -> npt.NDArray[np.float64]:
    """The place of each clip among those without a reason, best first, as a share; 0 if it is rated."""
    values, rated = scores[measure].to_numpy(), np.asarray(scores["rated"], bool)
    ours = np.sort(values[~rated & np.array([reason is None for reason in reasons], bool)])
    better = len(ours) - np.searchsorted(ours, values, side="right")
    return np.where(rated, 0.0, np.minimum(1.0, (better + 1) / max(len(ours), FEW)))


def _copies(scores: pa.Table, reasons: list[str | None], limits: Duplicates) -> dict[int, int]:
    """The rows of copies, and of clips that look like one of another video, each with the row of that clip.

    Clips of one video may look alike, as in a recording by a fixed camera, and still show different things.
    A list may name its video in every row, so the video's content tells.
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
