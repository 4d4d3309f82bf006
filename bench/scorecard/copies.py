"""Score the search for mirrored, cropped and framed copies, and count the distinct images that it loses.

`DATA` has two folders:

- `flowers/<kind>/*.jpg`, from TensorFlow's `flower_photos` at 160 pixels on the short side. Its `LICENSE.txt`
  names the photographers, by whom the photos are split.
- `subjects/<subject>/*.jpg`, from DreamBooth's dataset, which is split by subject.

All photos of the split go into one folder. For each kind in `planted_copies.COPIES`, `PER_KIND` other flower
photos get one copy, as a JPEG of quality 60 to 94. As many get a colour variant, half of them cropped too.

nextscale runs the recipe `folder` up to `t2i/filtered`, with the filters for frames and borders off, so that
only deduplication decides. Its core-seconds include starting and scoring. The other tools report pairs, of
which the image with the later name is removed. A copy is found if it is paired with its original, or if both
give way to the same image. A distinct image is lost if neither it nor a copy of it remains.

Some of the photos are copies of each other already. `same_photos.txt` lists those among the pairs
that any method but the CNN at 0.9 reported. It is model-labelled, from contact sheets. Retouched editions of
one exposure count as one photo for every method; other exposures and editions in other colours do not.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image, ImageChops, ImageStat

from bench.scorecard.planted_copies import COPIES, crop, recolour
from bench.scorecard.scoring import Setup, count_decisions, measure_command, read_catalogue, run_curation

PER_KIND = 100
GOAL_KINDS = ("mirrored", "cropped by a tenth", "framed")
PHOTO, SUBJECT, VARIANT = "flower photos", "photos of one subject", "colour variants"

_MIN_RECOLOURING = 10
"""The mean change, in levels, that makes a recoloured photo a variant. Turning hues leaves grey unchanged."""

_CREDIT = re.compile(r"(?m)^(\S+\.jpg) CC-BY by .* - https?://www\.flickr\.com/photos/([^/]+)/")

Pair = tuple[str, str]


@dataclass(frozen=True)
class Case:
    """A file of the planted folder. `original` is the name of the file that it copies, or its own name."""

    name: str
    kind: str
    original: str


@dataclass(frozen=True)
class Result:
    """A method's pairs of duplicates, and the kept image that replaces each removed image."""

    method: str
    pairs: set[Pair]
    replacements: dict[str, str]
    core_seconds: float


def score(setup: Setup) -> list[dict[str, Any]]:
    """Plant the copies, run each method on the folder, and count its decisions."""
    folder = setup.work / "images"
    cases = plant_cases(setup, folder)
    results = [run_nextscale(setup, method, folder) for method in setup.checkouts]
    for tool in ("phash", "cnn", "cleanvision") if setup.peers else ():
        results += run_peer(setup, tool, folder)
    return [entry for result in results for entry in count_result(cases, result)]


def plant_cases(setup: Setup, folder: Path) -> list[Case]:
    """Write the split's photos, their copies and their colour variants to a folder."""
    credits = _CREDIT.findall((setup.data / "flowers/LICENSE.txt").read_text(encoding="utf-8"))
    listed = (setup.data / "flowers" / name for name, photographer in credits if setup.includes(photographer))
    flowers = sorted(path for path in listed if path.exists())
    subjects = sorted(
        path for path in setup.data.glob("subjects/*/*.jpg") if setup.includes(path.parent.name)
    )
    folder.mkdir(exist_ok=True)
    names = {path: f"{path.parent.name}-{path.name}" for path in (*flowers, *subjects)}
    for path, name in names.items():
        (folder / name).write_bytes(path.read_bytes())
    cases = [Case(name, SUBJECT if path in subjects else PHOTO, name) for path, name in names.items()]
    rng = np.random.default_rng(0)
    unused = (flowers[index] for index in rng.permutation(len(flowers)))
    for number, kind in enumerate((*COPIES, VARIANT)):
        for count in range(PER_KIND):
            # Planted files sort last, so that a tool which keeps the first of a pair keeps the original.
            name = f"zz-{number}-{count:03d}.jpg"
            if kind == VARIANT:
                image = next(_recolour_visibly(unused, rng))
                image, original = crop(image, rng) if count % 2 else image, name
            else:
                path = next(unused)
                image, original = COPIES[kind](Image.open(path).convert("RGB"), rng), names[path]
            image.save(folder / name, quality=int(rng.integers(60, 95)))
            cases.append(Case(name, kind, original))
    return cases


def _recolour_visibly(paths: Iterator[Path], rng: np.random.Generator) -> Iterator[Image.Image]:
    """Yield a colour variant of each photo that is colourful enough to have one."""
    for path in paths:
        photo = Image.open(path).convert("RGB")
        variant = recolour(photo, rng)
        if max(ImageStat.Stat(ImageChops.difference(photo, variant)).mean) >= _MIN_RECOLOURING:
            yield variant


def run_nextscale(setup: Setup, method: str, folder: Path) -> Result:
    """Run one checkout of nextscale on the folder."""
    home = setup.work / method
    settings = [f"sources.t2i.uri={folder}", "sources.subject=null"]
    settings += [f"curation.t2i.filters.{limit}=1" for limit in ("max_frame", "max_border")]
    seconds = run_curation(setup.checkouts[method], home, "t2i/filtered", settings)
    rows = read_catalogue(home, "t2i/filtered")
    names = {row["source"]: re.split("[/#]", row["source"])[-1] for row in rows}
    kept = {row["sample_id"]: names[row["source"]] for row in rows if row["status"] == "kept"}
    replacements = {names[row["source"]]: kept[row["duplicate_of"]] for row in rows if row["duplicate_of"]}
    return Result(method, set(replacements.items()), replacements, seconds)


def run_peer(setup: Setup, tool: str, folder: Path) -> Iterator[Result]:
    """Run another tool on the folder, unless its output exists, and yield a result for each setting."""
    output, timing = (setup.work / f"{tool}.{suffix}" for suffix in ("json", "seconds"))
    if not timing.exists():
        script = Path(__file__).parents[1] / "peers/copies.py"
        command = [str(setup.peers), "-P", str(script), tool, str(folder), str(output)]
        timing.write_text(str(measure_command(command, output.with_suffix(".log"))), encoding="utf-8")
    for method, found in json.loads(output.read_bytes()).items():
        pairs = {(max(pair), min(pair)) for pair in found}
        replacements: dict[str, str] = {}
        for later, earlier in sorted(pairs):
            if earlier not in replacements:
                replacements.setdefault(later, earlier)
        yield Result(method, pairs, replacements, float(timing.read_text(encoding="utf-8")))


def count_result(cases: list[Case], result: Result) -> Iterator[dict[str, Any]]:
    """Yield a method's entry for the goal, and then an entry for each kind of case.

    The goal's positives are the copies of `GOAL_KINDS`, and its negatives are all distinct images.
    """
    lines = Path(__file__).with_name("same_photos.txt").read_text(encoding="utf-8").splitlines()
    same = {name: line.split()[0] for line in lines if not line.startswith("#") for name in line.split()}
    remaining = {same.get(one.original, one.original) for one in cases if one.name not in result.replacements}
    outcomes: dict[str, list[tuple[bool, bool]]] = {}
    for case in cases:
        pair = case.name, case.original
        if case.kind in COPIES:
            copy, original = (result.replacements.get(name, name) for name in pair)
            outcomes.setdefault(case.kind, []).append((True, copy == original or pair in result.pairs))
        elif same.get(case.name, case.name) == case.name:
            outcomes.setdefault(case.kind, []).append((False, case.name not in remaining))
    decision = "a mirrored, cropped or framed copy is found"
    goal = (outcome for kind in (*GOAL_KINDS, PHOTO, SUBJECT, VARIANT) for outcome in outcomes[kind])
    yield count_decisions(decision, result.method, goal, result.core_seconds)
    for kind, some in outcomes.items():
        yield count_decisions(f"{decision}: {kind}", result.method, some)
