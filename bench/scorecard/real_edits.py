"""Score the curation of edits without a VLM, on published pairs with published instructions.

`DATA` has a checkout `<owner>/<name>/` of each repository that `real_pairs.yaml` names. The pairs are split
by a hash of their names. Every pair counts as good, as its publisher gives it.

For every third pair, a bad edit with the same input and instruction is planted. Its result is in turn the
recompressed input, the shifted input, or the result of another pair of the same kind. The recipe `folder`
curates all edits up to `edit/audited`, with the audit of subsets off.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter
from typing import Any

from PIL import ImageChops, ImageOps

from bench.scorecard.planted_edits import Edit, recompress
from bench.scorecard.real_pairs import iter_real_edits
from bench.scorecard.scoring import Setup, count_decisions, read_catalogue, run_curation

KEPT, REJECTED = "a published pair is kept", "a bad edit among published pairs is rejected"
FAULTS = ("unchanged", "shifted", "unrelated")


def score(setup: Setup) -> list[dict[str, Any]]:
    """Write the pairs, curate them with each checkout, and count the decisions in total and by kind."""
    folder, kinds = setup.work / "pairs", {}
    for number, (kind, (before, after, instruction)) in enumerate(iter_edits(setup)):
        kinds[name := f"edit{number:05d}"] = kind
        for side, image in (("control", before), ("target", after)):
            (folder / side).mkdir(parents=True, exist_ok=True)
            image.save(folder / side / f"{name}.png", compress_level=1)
        (folder / "target" / f"{name}.txt").write_text(instruction, encoding="utf-8")
    settings = [f"sources.edit={{kind: pairs, uri: '{folder}'}}", "curation.edit.max_bad=1"]
    settings += [f"sources.t2i.uri={folder / 'control'}", "sources.subject=null"]
    entries = []
    for method, checkout in setup.checkouts.items():
        seconds = run_curation(checkout, setup.work / method, "edit/audited", settings)
        fates = [
            (kinds[re.findall(r"edit\d{5}", row["source"])[-1]], row["status"] == "kept")
            for row in read_catalogue(setup.work / method, "edit/audited")
        ]
        assert len(fates) == len(kinds)
        entries.append(count_decisions(KEPT, method, ((k not in FAULTS, kept) for k, kept in fates), seconds))
        entries.append(count_decisions(REJECTED, method, ((k in FAULTS, not kept) for k, kept in fates)))
        for name in dict.fromkeys(kinds.values()):
            outcomes = ((True, kept != (name in FAULTS)) for kind, kept in fates if kind == name)
            entries.append(
                count_decisions(f"{REJECTED if name in FAULTS else KEPT}: {name}", method, outcomes)
            )
    return entries


def iter_edits(setup: Setup) -> Iterator[tuple[str, Edit]]:
    """Yield the split's pairs with their kinds, and the planted edits with their faults."""
    planted = 0
    for kind, group in groupby(iter_real_edits(setup.data), itemgetter(0)):
        edits = [(before, after, text) for _, name, before, after, text in group if setup.includes(name)]
        for number, (before, after, instruction) in enumerate(edits):
            yield kind, (before, after, instruction)
            if number % 3 == 0:
                other = ImageOps.fit(edits[number - len(edits) // 2][1], before.size)
                results = (recompress(before, 80), ImageChops.offset(before, before.width // 20, 0), other)
                yield FAULTS[planted % 3], (before, results[planted % 3], instruction)
                planted += 1
