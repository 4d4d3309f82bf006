"""Score the search for subject pairs among the photos of many subjects in one folder.

`DATA` has two folders:

- `subjects/<subject>/*.jpg`: DreamBooth's photos, in a folder for each individual, split by subject.
- `flowers/<kind>/*.jpg` and `flowers/LICENSE.txt`: TensorFlow's flower photos, split by photographer.

Each case copies photos under meaningless names and without captions, and runs the recipe `folder` up to
`subject/confirmed` with DINOv2-small. All other settings have their defaults. The cases are:

- the split's subjects in one folder. A true pair is any two photos of one subject;
- all subjects in one folder, which includes the tuning split and is scored only with the reported split;
- one flower photo by each of 300 photographers in one folder, where every pair counts as false;
- the split's subjects in a folder each, declared as individuals if the checkout has that setting.

The time of a case is that of its whole run, most of which is spent starting and embedding. The last entries
have the time that pairing alone takes, on random embeddings with five images per subject.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import time
from collections.abc import Iterator, Mapping
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np

from bench.scorecard.scoring import Setup, count_decisions, read_catalogue, run_curation
from nextscale.jobs.curate.subject.candidates import judge_pairs, pairs_within
from nextscale.jobs.curate.subject.settings import CandidateSettings

UNRELATED_PHOTOS = 300
SIZES = (2_000, 20_000, 200_000)
"""The numbers of images in one folder for which pairing is timed."""

_ENCODER = "curation.subject.encoder={kind: transformers, model: facebook/dinov2-small}"
_KINDS = {
    "split": "",
    "all": ": all subjects, including the tuning split",
    "unrelated": ": unrelated flowers",
}


def score(setup: Setup) -> list[dict[str, Any]]:
    """Score the pairs of each checkout in each case, and time the pairing of this checkout."""
    cases = _plant_cases(setup)
    entries: list[dict[str, Any]] = []
    for method, checkout in setup.checkouts.items():
        declaration = "one_subject_per_folder"
        can_declare = declaration in next(checkout.glob("jobs/**/sources/settings.py")).read_text(
            encoding="utf-8"
        )
        for name, subjects in cases.items():
            home, settings = (
                setup.work / f"{method}-{name}",
                [f"sources.t2i.uri={setup.work / name}", _ENCODER],
            )
            if name == "folders" and can_declare:
                settings.append(f"sources.t2i.{declaration}=true")
            seconds = run_curation(checkout, home, "subject/confirmed", settings)
            rows = [row for row in read_catalogue(home, "subject/confirmed") if row["status"] == "kept"]
            if name == "folders":
                rows = [row for row in rows if not row["instruction"].startswith("Show another")]
            entries += _score_case(name, method, subjects, rows, seconds)
    return [*entries, *map(_time_pairing, SIZES)]


def _plant_cases(setup: Setup) -> dict[str, dict[str, str]]:
    """Copy each case's photos into its folder, and return the true subject of each record name, by case."""
    every = {path: path.parent.name for path in sorted(setup.data.glob("subjects/*/*.jpg"))}
    split = {path: subject for path, subject in every.items() if setup.includes(subject)}
    photos = {"split": split, "unrelated": _choose_flowers(setup), "folders": split}
    if setup.split == "reported":
        photos["all"] = every
    cases: dict[str, dict[str, str]] = {name: {} for name in photos}
    for name, subjects in photos.items():
        for path, subject in subjects.items():
            stem = hashlib.sha256(path.read_bytes()).hexdigest()[:12]
            record = f"{subject}/{stem}.jpg" if name == "folders" else f"{stem}.jpg"
            (setup.work / name / record).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(path, setup.work / name / record)
            cases[name][record] = subject
    return cases


def _choose_flowers(setup: Setup) -> dict[Path, str]:
    """Return one photo by each of the split's first `UNRELATED_PHOTOS` photographers, in a hash's order."""
    folder = setup.data / "flowers"
    credited = re.findall(
        r"(?m)^(\S+) CC-BY by (.+) - ", (folder / "LICENSE.txt").read_text(encoding="utf-8")
    )
    photos = {
        who: folder / name for name, who in credited if setup.includes(who) and (folder / name).exists()
    }
    chosen = sorted(photos, key=lambda who: hashlib.sha256(who.encode()).digest()[1:])[:UNRELATED_PHOTOS]
    return {photos[who]: who for who in chosen}


def _score_case(
    name: str, method: str, subjects: Mapping[str, str], rows: list[dict[str, Any]], seconds: float
) -> Iterator[dict[str, Any]]:
    """Yield a case's entries, given the true subject of each image and the rows of the kept pairs."""
    found = {frozenset((row["reference"], row["target"])) for row in rows}
    pairs = list(combinations(subjects, 2))
    outcomes = [(subjects[one] == subjects[other], frozenset((one, other)) in found) for one, other in pairs]
    if name == "folders":
        yield count_decisions(
            "a pair in a folder per subject asks for the same subject", method, outcomes, seconds
        )
        return
    yield count_decisions(f"two photos of one subject are paired{_KINDS[name]}", method, outcomes, seconds)
    if name != "unrelated":
        paired = {subjects[one] for (one, _), both in zip(pairs, outcomes, strict=True) if all(both)}
        served = [(True, subject in paired) for subject in set(subjects.values())]
        yield count_decisions(f"a subject gets a pair{_KINDS[name]}", method, served, seconds)


def _time_pairing(size: int) -> dict[str, Any]:
    """Pair `size` random embeddings in one group, and return an entry with the result and its time."""
    rng = np.random.default_rng(0)
    # A category, a subject and a photo each add a direction: photos of one subject have a cosine of 0.7.
    parts = ((size // 50, 0.3), (5, 0.4), (1, 0.3))
    embeddings_ND = np.zeros((size, 384), np.float32)
    for repeats, variance in parts:
        embeddings_ND += variance**0.5 * rng.standard_normal((size // repeats, 384), np.float32).repeat(
            repeats, 0
        )
    checksums = [hashlib.sha256(str(number).encode()).hexdigest() for number in range(size)]
    settings = CandidateSettings(min_similarity=0.6, max_similarity=0.97, pairs_per_picture=5)
    start = time.process_time()
    pairs = pairs_within(["a"] * size, checksums, embeddings_ND, large_groups={"a"}, settings=settings)
    reasons, _ = judge_pairs(pairs, settings)
    seconds = time.process_time() - start
    is_kept_P = np.array([reason is None for reason in reasons])
    is_true_P = (pairs.reference_P // 5 == pairs.target_P // 5)[is_kept_P].tolist()
    outcomes = [(is_true, True) for is_true in is_true_P] + [(True, False)] * (2 * size - sum(is_true_P))
    decision = f"two photos of one subject are paired: {size:,} random embeddings"
    return count_decisions(decision, "after", outcomes, seconds)
