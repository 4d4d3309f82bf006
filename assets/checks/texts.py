"""This module warns about kept texts that `curation.check_texts` has doubts about, with examples."""

from __future__ import annotations

import pyarrow.compute as pc

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.media.text_checks.results import REASONS
from nextscale.jobs.common.vlm.answer_monitor import excerpt
from nextscale.jobs.curate.texts.findings import CHANGE, DOUBT, EXCERPT
from nextscale.jobs.curate.texts.shared_texts import DOUBTS

_EXAMPLES = 2


def _check_texts(output: Published) -> Verdict:
    kept = output.kept("source", CHANGE, DOUBT, EXCERPT)
    changed, doubted = (
        len(kept) - kept[name].null_count if name in kept.column_names else 0 for name in (CHANGE, DOUBT)
    )
    figures: dict[str, float | int | str] = {"changed": changed, "doubted": doubted}
    if not doubted:
        return Verdict(True, f"no doubts about {len(kept):,} records; {changed:,} were cleaned", figures)
    kinds = []
    for doubt, description in (REASONS | DOUBTS).items():
        if len(rows := kept.filter(pc.equal(kept[DOUBT], doubt))):
            examples = (f"{row['source']}: {excerpt(row[EXCERPT])}" for row in rows[:_EXAMPLES].to_pylist())
            kinds.append(f"{len(rows):,} may have {description} ({'; '.join(examples)})")
    why = (
        f"some texts are kept, although {', and '.join(kinds)}. The column {DOUBT} marks them on the Data "
        "page, where you can correct them or leave them out"
    )
    return Verdict(False, printable(why), figures)


TEXTS = Check(
    "texts_plausible",
    "No kept text looks like a refusal, an error message or another fault.",
    _check_texts,
    blocks=False,
)
