"""Score the curation of edits without a VLM, on good and bad edits that are planted in real photos.

`DATA` is TensorFlow's `flower_photos`: a folder of JPEG files for each kind of flower, and `LICENSE.txt`,
which names each file's photographer. The photos are split by photographer.

`planted_edits.py` makes `PER_KIND` edits of each kind, each from a photo of its own. The "other photo" of a
case shows the same kind of flower, and is by another photographer. Half of the results are also saved as JPEG
at quality 75 to 95. The truth is what was planted; nobody checked that each good edit is visible.

The recipe `folder` curates all edits up to `edit/audited`. The audit of subsets is off, so each edit is
decided alone. There are no peers: the tools that the other parts compare do not judge edits.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from PIL import Image, ImageOps

from bench.scorecard.planted_edits import GOOD, MISPLACED, OTHER_BAD, Edit, recompress
from bench.scorecard.scoring import Setup, count_decisions, read_catalogue, run_curation

PER_KIND = 60
MAKERS = GOOD | MISPLACED | OTHER_BAD

KEPT = "a good edit is kept"
REJECTED = "a target that is only shifted, cropped or another photo is rejected"
OTHER_REJECTED = "another bad edit is rejected"


def score(setup: Setup) -> list[dict[str, Any]]:
    """Plant the edits, curate them with each checkout, and count the decisions."""
    folder, kinds = setup.work / "pairs", {}
    for number, (kind, (before, after, instruction)) in enumerate(plant_edits(setup)):
        name = f"edit{number:05d}"
        kinds[name] = kind
        for side, image in (("control", before), ("target", after)):
            (folder / side).mkdir(parents=True, exist_ok=True)
            image.save(folder / side / f"{name}.png", compress_level=1)
        (folder / "target" / f"{name}.txt").write_text(instruction, encoding="utf-8")
    settings = [f"sources.edit={{kind: pairs, uri: '{folder}'}}", "curation.edit.max_bad=1"]
    settings += [f"sources.t2i.uri={folder / 'control'}", "sources.subject=null"]
    entries = []
    for method, checkout in setup.checkouts.items():
        seconds = run_curation(checkout, setup.work / method, "edit/audited", settings)
        rows = read_catalogue(setup.work / method, "edit/audited")
        assert len(rows) == len(kinds)
        fates = [
            (kinds[re.findall(r"edit\d{5}", row["source"])[-1]], row["status"] == "kept") for row in rows
        ]
        entries += count_fates(method, fates, seconds)
    return entries


def count_fates(method: str, fates: list[tuple[str, bool]], seconds: float) -> list[dict[str, Any]]:
    """Count a method's decisions, in total and by kind. `fates` has each edit's kind and whether it was kept.

    The precision of keeping counts all bad edits. The precision of rejecting counts the good edits that were
    rejected, for any reason.
    """
    entries = [count_decisions(KEPT, method, ((kind in GOOD, kept) for kind, kept in fates), seconds)]
    for decision, bad in ((REJECTED, MISPLACED), (OTHER_REJECTED, OTHER_BAD)):
        outcomes = ((kind in bad, not kept) for kind, kept in fates if kind in GOOD or kind in bad)
        entries.append(count_decisions(decision, method, outcomes, seconds))
    for decision, group in ((KEPT, GOOD), (REJECTED, MISPLACED), (OTHER_REJECTED, OTHER_BAD)):
        for name in group:
            outcomes = ((True, kept == (name in GOOD)) for kind, kept in fates if kind == name)
            entries.append(count_decisions(f"{decision}: {name}", method, outcomes))
    return entries


def plant_edits(setup: Setup) -> Iterator[tuple[str, Edit]]:
    """Yield each planted edit of the split with its kind, in a fixed order."""
    photographers = read_photographers(setup.data)
    paths = sorted(path for path, name in photographers.items() if setup.includes(name))
    Random(0).shuffle(paths)
    for number, kind in enumerate(kind for kind in MAKERS for _ in range(PER_KIND)):
        rng, path = Random(number), paths[number % len(paths)]
        others = [one for one in paths if one.parent == path.parent]
        other = rng.choice([one for one in others if photographers[one] != photographers[path]])
        photo = Image.open(path).convert("RGB")
        unrelated = ImageOps.fit(Image.open(other).convert("RGB"), photo.size)
        before, after, instruction = MAKERS[kind](photo, unrelated, rng)
        if kind != "identical" and rng.random() < 0.5:
            after = recompress(after, rng.randint(75, 95))
        yield kind, (before, after, instruction)


def read_photographers(data: Path) -> dict[Path, str]:
    """Return the photographer of each photo that `LICENSE.txt` names and that is present."""
    lines = re.findall(r"(?m)^(\S+\.jpg) CC-BY by (.*) - http", (data / "LICENSE.txt").read_text("utf-8"))
    return {data / name: photographer for name, photographer in lines if (data / name).exists()}
