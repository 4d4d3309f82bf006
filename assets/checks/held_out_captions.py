"""Warn if the validation split has neither captions nor classes, although the training split has."""

from __future__ import annotations

from collections import Counter
from functools import lru_cache

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.splits import SPLIT, VALIDATION
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.captions import apply_template, fallback_caption


def _check_held_out_captions(output: Published) -> Verdict:
    if SPLIT not in output.table(CATALOGUE, ["status", SPLIT]).column_names:
        return Verdict(True, "the source has no validation split")
    captions = output.settings.captions
    bare = apply_template(fallback_caption("", captions), captions)[0]
    counts = Counter[tuple[bool, bool]]()
    for one in output.context.all_drops() if output.context else [output]:
        if one is None:
            return Verdict(True, "the splits are compared when the last drop is captioned")
        counts += _count_bare_captions(one.folder, bare)
    held_out, training = ((counts[side, True], counts[side, False]) for side in (True, False))
    if held_out[0] <= held_out[1] or training[0] >= training[1]:
        return Verdict(True, "the validation split is captioned like the training split")
    outcome = f"get the caption {bare!r}" if bare else "are rejected"
    why = (
        f"{held_out[0]:,} of {sum(held_out):,} validation images have no caption or class, unlike training "
        f"images. They {outcome}, so the held-out loss says little. Caption them or sort them into class "
        "folders. To hold out training images instead, set the source's splits.held_out to []"
    )
    return Verdict(False, printable(why), {"records": held_out[0]})


@lru_cache(maxsize=1 << 12)
def _count_bare_captions(folder: str, bare: str | None) -> Counter[tuple[bool, bool]]:
    """Count a drop's images by whether they are held out, and whether their caption is missing or `bare`."""
    rows = read_table(storage.join(folder, CATALOGUE), ["reason", "text", SPLIT]).to_pylist()
    return Counter(
        (row.get(SPLIT) == VALIDATION, row["text"] in (bare, None))
        for row in rows
        if row["reason"] in (None, "no_caption")
    )


HELD_OUT_CAPTIONS = Check(
    "held_out_captioned",
    "The validation split has captions or classes if the training split has.",
    _check_held_out_captions,
    blocks=False,
)
