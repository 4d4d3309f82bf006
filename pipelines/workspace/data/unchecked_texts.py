"""Count what `curation.check_texts` would do to the documents of a home that was curated without it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from nextscale.assets.checks import DOCUMENTS, Published
from nextscale.infra.families import SPECS
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.pipelines.workspace.home import Workspace


@dataclass
class TextCounts:
    """The number of all texts, and of faulty ones by outcome (rejected, cleaned, doubted) and reason."""

    total: int = 0
    faults: Counter[tuple[str, str]] = field(default_factory=Counter)
    examples: dict[tuple[str, str], str] = field(default_factory=dict)

    def describe(self) -> Iterator[str]:
        """Yield a line with the totals, and a line with an example for each outcome and reason."""
        from nextscale.jobs.common.media.text_checks.results import REASONS

        yield f"the text checks find {self.faults.total():,} of {self.total:,} curated texts"
        for (outcome, reason), number in self.faults.most_common():
            example = self.examples[outcome, reason]
            yield printable(f"  {number:,} {outcome} for {REASONS[reason]}, such as {example}")

    def as_json(self) -> dict[str, object]:
        """Return the counts and examples as plain data."""
        faults = [
            {"outcome": key[0], "reason": key[1], "texts": number, "example": self.examples[key]}
            for key, number in self.faults.most_common()
        ]
        return {"total": self.total, "faults": faults}


def count_faulty_texts(workspace: Workspace) -> TextCounts:
    """Check the texts of a home's finished documents, without reading their images or changing anything.

    A document does not say who wrote its texts, so all get the lenient rules for a user's texts.
    """
    from nextscale.jobs.common.media.text_checks import check_text
    from nextscale.jobs.common.vlm.answer_monitor import excerpt

    counts = TextCounts()
    for place in workspace.places():
        settings = place.asset.settings(workspace.recipe, place.partition)
        if not (place.manifest and DOCUMENTS in place.asset.checks and isinstance(settings, CheckingTexts)):
            continue
        for *_, document in Published(place.folder, place.manifest, {}, settings).documents():
            for number, segment in enumerate(one for one in document["segments"] if one["kind"] == "text"):
                purposes = SPECS[document["family"]].texts.purposes
                text, reason, doubt = check_text(
                    segment["text"], purpose=purposes[min(number, len(purposes) - 1)]
                )
                counts.total += 1
                if found := reason or doubt:
                    key = ("rejected" if text is None else "cleaned" if reason else "doubted", found)
                    counts.faults[key] += 1
                    source = document["metadata"].get("source")
                    counts.examples.setdefault(key, f"{source}: {excerpt(segment['text'])}")
    return counts
