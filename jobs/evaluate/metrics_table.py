"""Format the results of `evaluation/<stage>/metrics` as a table, for the terminal, web UI and model card."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

HELD_OUT, TRAINING, OWN = "held_out", "training", "own"
"""The names of the image sets generated from held-out captions, training captions and the user's prompts."""
RECONSTRUCTED, REAL, SHUFFLED = "reconstructed", "real", "shuffled"
"""The names of the real image sets: reconstructed by the tokenizer, unchanged, and with shuffled pixels."""
CHANCE = "chance"

COLUMNS = {
    HELD_OUT: "held-out captions",
    TRAINING: "training captions",
    OWN: "your prompts",
    RECONSTRUCTED: "tokenizer",
    REAL: "real",
    CHANCE: "chance",
}

_ROWS = {
    "images": ("images", ",d"),
    "frechet_distance": ("Fréchet distance", ",.1f"),
    "fid": ("FID", ",.1f"),
    "precision": ("precision", ".2f"),
    "recall": ("recall", ".2f"),
    "cosine": ("CLIP score", ".3f"),
    "picked": ("retrieval accuracy", ".2f"),
    "pixel_distance": ("nearest (pixels)", ".3f"),
    "encoder_distance": ("nearest (encoder)", ".3f"),
    "copy": ("copies", ".2f"),
}


@dataclass(frozen=True)
class Table:
    """A table of formatted metrics, with notes on the method and an explanation of each missing metric."""

    head: list[str]
    rows: list[list[str]]
    notes: list[str]
    missing: list[str]


def tabulate(figures: Mapping[str, Any]) -> Table:
    """Arrange the metrics as a table, with a row per metric and a column per image set.

    Rows and columns that would be empty are left out.
    """
    columns = {name: scores for name in COLUMNS if (scores := figures["scores"].get(name))}
    rows = [
        [title, *(format(scores[name], form) if name in scores else "" for scores in columns.values())]
        for name, (title, form) in _ROWS.items()
        if any(name in scores for scores in columns.values())
    ]
    return Table(["", *(COLUMNS[name] for name in columns)], rows, _notes(figures), list(figures["missing"]))


def as_markdown(figures: Mapping[str, Any]) -> str:
    """Render the metrics as a Markdown table, followed by notes on the method and on missing metrics."""
    table = tabulate(figures)
    lines = [f"| {' | '.join(row)} |" for row in (table.head, ["---"] * len(table.head), *table.rows)]
    return "\n\n".join(["\n".join(lines), " ".join(table.notes), *table.missing]) + "\n"


def _notes(figures: Mapping[str, Any]) -> list[str]:
    notes = [
        f"Images are generated at {figures['size']} pixels. "
        "Real held-out images and the tokenizer's reconstructions of them are the upper bounds."
    ]
    if encoder := figures.get("encoder"):
        notes.append(f"The Fréchet distance is to an equal number of training images, using {encoder}.")
    if encoder := figures.get("text_encoder"):
        notes.append(f"CLIP score and retrieval among {figures['among']} prompts use {encoder}.")
    searched, trained = figures["searched"], figures["trained"]
    if searched < trained:
        notes.append(f"Only {searched:,} of {trained:,} training images were searched for copies.")
    elif searched:
        notes.append(f"All {searched:,} training images were searched for copies.")
    return notes
