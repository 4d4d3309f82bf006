"""Define the runs that measure the other families' curation, the trainings and the evaluations.

Edits, subjects, videos and texts are synthetic scenes. Web pages and dialogues have photos.
"""

from __future__ import annotations

import json
import random
import shutil
from pathlib import Path
from typing import NamedTuple

from bench.harness import hardware
from bench.orchestration.photo_sets import write_caption

RECIPE = Path(__file__).parents[2] / "tests/all_families.yaml"

_STAGE = "level: demo, steps: 1, learning_rate: 1e-5, packing: {max_tokens: 320}"
_SHORT = [
    *(f"tokenizer.{name}.steps=1" for name in ("semantic", "pixel", "joint", "decoder")),
    "tokenizer.min_codebook_use=0.01",
    f"stages={{two: {{{_STAGE}, workers: 2, start_from: builtin/transformer}}, "
    f"one: {{{_STAGE}, workers: 1}}}}",
    "reinforcement.steps=1",
    "evaluation={stages: [one], prompts: 2}",
    "benchmarks.scenes.limit=1",
    "overview=false",
]
_COLUMNS = "{turns: conversations, images: image}"
_CURATION = "t2i/*,understanding/*,edit/*,subject/*,video/*,text/*,thinking/*,web/*"


class FamilyRun(NamedTuple):
    """A run's assets, the side of its scenes, its records per shard, and the photo set for its pages."""

    selection: str
    side: int
    counts: dict[str, int]
    photos: str
    pages: int
    reads_text: bool = True


RUNS = {
    "scenes_few": FamilyRun(
        "*", 64, {"t2i": 12, "edit": 12, "subject": 12, "video": 4, "text": 10}, "small_256", 16
    ),
    "scenes_large": FamilyRun(
        _CURATION, 512, {"t2i": 30, "edit": 30, "subject": 30, "video": 4, "text": 100}, "real_large", 100
    ),
    "scenes_many": FamilyRun(
        _CURATION,
        64,
        {"t2i": 1000, "edit": 500, "subject": 500, "video": 40, "text": 2000},
        "small_2000",
        2000,
        False,
    ),
}
"""The three calibration runs: almost no data, large records, and many records."""


def list_settings(run: FamilyRun, work: Path) -> list[str]:
    """Write a run's pages and dialogues, and return its overrides. Each family has one shard per core."""
    folder, cores = work / f"pages_{run.pages}", hardware()["cores"]
    _write_pages_and_dialogues(folder, sorted((work / run.photos).glob("*.jpg"))[: run.pages])
    return [
        *_SHORT,
        *(f"sources.{name}.size={run.side}" for name in run.counts if name != "text"),
        *(f"sources.{name}.shard_records={count}" for name, count in run.counts.items()),
        *(f"sources.{name}.count={count * cores}" for name, count in run.counts.items()),
        f"sources.web={{kind: pages, uri: {folder}/pages}}",
        f"sources.understanding={{kind: table, uri: {folder}/dialogues, columns: {_COLUMNS}}}",
        *["curation.understanding.text_rich={}"] * run.reads_text,
    ]


def _write_pages_and_dialogues(folder: Path, photos: list[Path]) -> None:
    """Write a Markdown page for every two photos, and a dialogue for each photo."""
    rng, rows = random.Random(0), []
    for name in ("pages", "dialogues"):
        (folder / name).mkdir(parents=True, exist_ok=True)
        for photo in photos:
            shutil.copyfile(photo, folder / name / photo.name)
    for pair in zip(photos[::2], photos[1::2], strict=False):
        text = "".join(f"{write_caption(rng)} {write_caption(rng)}\n\n![]({one.name})\n\n" for one in pair)
        (folder / "pages" / f"{pair[0].stem}.md").write_text(text)
    for photo in photos:
        turns = [
            {"from": "human", "value": "<image>\nWhat is this?"},
            {"from": "gpt", "value": write_caption(rng)},
        ]
        rows.append(json.dumps({"id": photo.stem, "image": photo.name, "conversations": turns}) + "\n")
    (folder / "dialogues/rows.jsonl").write_text("".join(rows))
