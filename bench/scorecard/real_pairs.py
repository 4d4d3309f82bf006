"""Read real image edits, with their instructions, from checkouts of public repositories.

The manifest `real_pairs.yaml`, beside this module, has one entry for each kind of edit. An entry says where
the images and the instructions were published, and the manifest's header explains its fields. No image is
computed here: files are only decoded to RGB, and a side-by-side file is cut into its two halves.
"""

import json
import re
from collections.abc import Iterator
from itertools import cycle
from pathlib import Path
from typing import Any

import yaml
from PIL import Image

MANIFEST = Path(__file__).with_name("real_pairs.yaml")


def iter_real_edits(checkouts: Path) -> Iterator[tuple[str, str, Image.Image, Image.Image, str]]:
    """Yield `(kind, name, before, after, instruction)` for every pair, always in the same order.

    `checkouts/<owner>/<name>/` must hold each repository at the commit that the manifest gives. A pair's name
    is the path of its input in the repository. Missing files and pairs of unequal size raise an error.
    """
    for entry in yaml.safe_load(MANIFEST.read_text(encoding="utf-8")):
        kind, root = entry["kind"], checkouts / entry["repository"]
        source = entry["instructions"]
        text = (checkouts / source["repository"] / source["path"]).read_text(encoding="utf-8")
        records = {record["input"]: record for record in json.loads(text)} if "key" in source else {}
        names = sorted(path.relative_to(root).as_posix() for path in root.glob(entry["inputs"]))
        names = [name for name in names if name in records or "key" not in source][: entry["count"]]
        if len(names) < entry["count"]:
            raise FileNotFoundError(f"{kind}: expected {entry['count']} inputs in {root}, found {len(names)}")
        if "key" in source:
            instructions = [records[name][source["key"]] for name in names]
        else:
            instructions = _select_lines(text, source)
        for name, instruction in zip(names, cycle(instructions)):
            before, after = _load_pair(root, name, entry["results"], records.get(name, {}))
            if before.size != after.size:
                raise ValueError(f"{kind}: {name} has size {before.size}, but its result has {after.size}")
            yield kind, name, before, after, instruction


def _select_lines(text: str, source: dict[str, Any]) -> list[str]:
    """Return the lines of `text` in the ranges `source["lines"]`, without matches of `source["remove"]`."""
    lines = text.splitlines()
    selected = [lines[number - 1] for first, last in source["lines"] for number in range(first, last + 1)]
    return [re.sub(source.get("remove", ""), "", line).strip() for line in selected]


def _load_pair(
    root: Path, name: str, results: dict[str, str], record: dict[str, str]
) -> tuple[Image.Image, Image.Image]:
    """Load the input image `name` and its result. `record` is the pair's JSON record, or empty."""
    image = _load_rgb(root / name)
    if "key" in results:
        return image, _load_rgb(root / record[results["key"]])
    if "regex" in results:
        return image, _load_rgb(root / re.sub(results["regex"], results["replacement"], name))
    width, height = image.size
    left, right = image.crop((0, 0, width // 2, height)), image.crop((width // 2, 0, width, height))
    return {"left-right": (left, right), "right-left": (right, left)}[results["halves"]]


def _load_rgb(path: Path) -> Image.Image:
    """Decode an image file to RGB and close the file."""
    with Image.open(path) as image:
        return image.convert("RGB")
