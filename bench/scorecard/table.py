"""Format the scorecard's results as the table in docs/results/curation.md."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

Entry = Mapping[str, Any]


class Line(NamedTuple):
    """A row of the table: a decision of the results, and the limits that it should reach."""

    label: str
    decision: str
    min_recall: float | None = None
    min_precision: float | None = None
    max_false_rate: float | None = None
    """The largest acceptable fraction of the negative cases that the method answers with yes."""
    is_relabelled: bool = False
    """Whether the limits were reached only after the truth was corrected, which counts as a miss."""


LINES = (
    Line("a single-shot video stays whole", "a shot stays whole: single shot", 0.95),
    Line("so does its middle, enlarged 2.5 times", "a shot stays whole: close-up"),
    Line("a transition is found", "a transition is found", 0.9),
    Line("a still with an overlay, or a slideshow, gives no document", "a still gives no document", 0.9),
    Line(
        "a document of a video with planted motion blur has no blurred frame",
        "a document has no smeared frame",
        1,
    ),
    Line("a document's frames all differ", "a document's frames all differ", 1),
    Line("a trimmed copy of a video is found", "a trimmed copy of a video is found"),
    Line("a subject in a mixed folder gets a pair", "a subject gets a pair", 0.9),
    Line("two photos of one subject are paired", "two photos of one subject are paired", 0.7, 0.95),
    Line("a good edit is kept", "a good edit is kept", 0.95),
    Line("a gentle change of the tones is kept", "a good edit is kept: gentle grading"),
    Line(
        "a shifted, cropped or unrelated result is rejected",
        "a target that is only shifted, cropped or another photo is rejected",
        0.9,
    ),
    Line("a published pair of edits is kept", "a published pair is kept", 0.95),
    Line("a bad edit among published pairs is rejected", "a bad edit among published pairs is rejected"),
    Line(
        "a mirrored, cropped or framed copy is found",
        "a mirrored, cropped or framed copy is found",
        0.9,
        max_false_rate=0.001,
        is_relabelled=True,
    ),
    Line("a web page's illustration is kept", "an illustration is kept"),
    Line("a web page's icon is dropped", "an icon or logo is dropped"),
    Line("a logo that is planted in several pages is dropped", "a planted logo is dropped"),
    Line("a copy of a page is found", "a copy of a page is found"),
    Line(
        "a caption or instruction by a person is kept unchanged", "a person's text is kept unchanged", 0.998
    ),
    Line("such a text gets no warning", "a person's text gets no warning"),
    Line("a bad answer of the VLM is cleaned or rejected", "a VLM's bad text is caught", 0.9),
    Line("the same text in a user's file is cleaned or rejected", "a user's bad text is caught"),
    Line("that text gets at least a warning", "a user's bad text is caught or gets a warning"),
)


def format_table(parts: Mapping[str, Any], *, with_goals: bool = False) -> str:
    """Return the Markdown table for the `figures` of `scorecard-cpu.json`. The docs leave out the goals."""
    header = ["decision", "nextscale", "other tools", *["goal"] * with_goals]
    rows = [f"| {' | '.join(header)} |", "|---" * len(header) + "|"]
    entries = [entry for part in parts.values() for entry in part["decisions"]]
    for line in LINES:
        methods = {entry["method"]: entry for entry in entries if entry["decision"] == line.decision}
        if not methods:  # The row's part has not been run.
            continue
        methods.pop("before", None)  # The manual does not show the earlier release.
        after = methods.pop("after")
        peers = "<br>".join(f"{name}: {_format_entry(entry)}" for name, entry in methods.items())
        cells = (line.label, _format_entry(after), peers, *[_format_goal(line, after)] * with_goals)
        rows.append(f"| {' | '.join(cells)} |")
    return "\n".join(rows)


def format_fractions(entry: Entry) -> str:
    """Format the fractions of an entry's positive cases that were found and missed, as a line of a log."""
    found, missed = entry["true_positives"], entry["false_negatives"]
    total = max(1, found + missed)
    counts = f"yes {found} ({found / total:.2%}), no {missed} ({missed / total:.2%})"
    return f"{entry['decision']} ({entry['method']}): {counts}"


def _format_entry(entry: Entry) -> str:
    """Format a method's recall as a count, followed by its precision and its cost where they apply."""
    found, wrong = entry["true_positives"], entry["false_positives"]
    is_detection = entry["decision"] == "a transition is found"  # It has no negative cases to count.
    text = f"{found} of {found + entry['false_negatives']}"
    if wrong or (found and (entry["true_negatives"] or is_detection)):
        text += f", P {entry['precision']:.3f}"
    return text if entry["core_seconds"] is None else f"{text}, {entry['core_seconds']:.0f} s"


def _format_goal(line: Line, entry: Entry) -> str:
    """Format a row's limits, and whether the entry reaches all of them."""
    if line.min_recall is None:
        return ""
    # The stored recall is rounded, which could turn a near miss into a success.
    recall = entry["true_positives"] / (entry["true_positives"] + entry["false_negatives"])
    goal, is_met = f"{100 * line.min_recall:g}%", recall >= line.min_recall
    if line.min_precision is not None:
        goal, is_met = f"{goal}, P {line.min_precision}", is_met and entry["precision"] >= line.min_precision
    if line.max_false_rate is not None:
        rate = entry["false_positives"] / (entry["false_positives"] + entry["true_negatives"])
        goal, is_met = (
            f"{goal}, with at most {line.max_false_rate:.1%} of distinct images lost",
            is_met and rate <= line.max_false_rate,
        )
    if is_met and line.is_relabelled:
        return f"{goal}: **missed** with the original labels"
    return f"{goal}: {'met' if is_met else '**missed**'}"
