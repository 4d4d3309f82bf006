"""Train the shipped model `flowers` with the recipe `photos`, and export it with its photographers' names.

    python -m bench.quality.flowers_train ./flower-photos ./flowers-home ./my-flowers

The first folder is what `flowers_data.py` and `flowers_crops.py` wrote. An interrupted run resumes.
"""

from __future__ import annotations

import argparse
import json
import re
from pathlib import Path
from typing import Any

import nextscale
from bench.data import flowers_data
from nextscale.pipelines.cli.export import export

LEAST_TYPICAL = 0.6
_SCORE = {"target": f"{flowers_data.__file__}:typicality", "of": "metadata", "min": LEAST_TYPICAL}
CURATION = f"curation.t2i.scores.unusual={json.dumps(_SCORE)}"
"""Keeps the crops that are most like others, since a small model learns little from varied photos."""

LIMITS = [
    "It knows five kinds of flower, one at a time, in prompts like its captions: `a white daisy among green "
    "leaves`, `a red tulip`, `a yellow sunflower against a blue sky`. Its images look painted, and its "
    "tulips like roses.",
    "Colours and settings in its captions are model-labelled, by SigLIP, which also chose its photos.",
    "It describes every photo as one of these flowers. It was not trained to edit.",
]


def credit(rows: list[dict[str, Any]]) -> str:
    """A sentence in Markdown with the photographers of some photos."""
    authors = {row["account"]: row["author"] for row in rows}
    names = {account: re.sub(r"([][<>*_`|\\])", r"\\\1", name) for account, name in sorted(authors.items())}
    links = ", ".join(f"[{name}](https://www.flickr.com/photos/{account})" for account, name in names.items())
    licence = "[CC BY 2.0](https://creativecommons.org/licenses/by/2.0/)"
    return f"Photos from TensorFlow's `flower_photos`, scaled down and cropped, under {licence}, by {links}."


def main(data: Path, home: Path, out: Path) -> None:
    """Build the transformer and what it needs, then export it."""
    found = map(json.loads, (data / "crops/metadata.jsonl").read_text("utf-8").splitlines())
    rows = [row for row in found if row["typicality"] >= LEAST_TYPICAL]
    card = {
        "license": "apache-2.0",
        "credits": [credit(rows)],
        "limits": LIMITS,
        "list_words": True,
        "prompts": sorted({row["text"] for row in rows}),
    }
    settings = [f"sources.t2i.uri={data / 'crops'}", CURATION, f"card={json.dumps(card, ensure_ascii=False)}"]
    settings.append("stages.pretrain.threads=1")  # or the weights would depend on the number of cores
    settings.append("evaluation.prompts=[a white daisy among green leaves, a yellow sunflower, a red rose]")
    nextscale.Project("photos", home, settings, fit=128).build("training/pretrain,tokenizer/decoder")
    export(out, str(home))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="the folder that has crops/")
    parser.add_argument("home", type=Path, help="the project's home")
    parser.add_argument("out", type=Path, help="a new folder for the export")
    main(**vars(parser.parse_args()))
