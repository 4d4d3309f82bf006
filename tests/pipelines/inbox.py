"""A folder of captioned images that tests change, and the documents that a home has built from it."""

from __future__ import annotations

import io
import json
import random
import tarfile
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq
from PIL import Image
from tests.unfitted import begin

from nextscale.assets.home.project import Project
from nextscale.pipelines.workspace.home import Workspace


def encode_image(number: int) -> bytes:
    """Return a PNG of random blocks, which is unlike those of other numbers."""
    blocks = Image.frombytes("RGB", (8, 8), random.Random(number).randbytes(192))
    blocks.resize((64, 64), Image.Resampling.NEAREST).save(buffer := io.BytesIO(), "PNG")
    return buffer.getvalue()


def add_images(folder: Path, *numbers: int) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    for number in numbers:
        (folder / f"{number:03d}.png").write_bytes(encode_image(number))
        (folder / f"{number:03d}.txt").write_text(f"a dog with number {number:03d}")


def start_project(home: Path, inbox: Path, *overrides: str) -> Project:
    """Return a project that fine-tunes the built-in model on the inbox, so that packing needs no training."""
    settings = [f"sources.t2i.uri={inbox}", "replay=null", "metrics=null", *overrides]
    return begin(str(home), "finetune", settings).project()


def read_documents(project: Project) -> dict[tuple[str, str], Any]:
    """Return every member of the curated tars, by asset and name."""
    found = {}
    for place in Workspace(project.home, project.recipe).places():
        for path in place.manifest.paths(".tar") if place.asset.tokens and place.manifest else ():
            with tarfile.open(Path(place.folder, path)) as tar:
                for member in tar:
                    data = tar.extractfile(member).read()
                    is_json = member.name.endswith(".json")
                    found[place.asset.key, member.name] = json.loads(data) if is_json else data
    return found


def read_packs(project: Project) -> dict[int, Any]:
    """Return the documents in the packs, with their tokens, by sample id."""
    (place,) = (
        one for one in Workspace(project.home, project.recipe).places() if one.asset.group == "packing"
    )
    tables = (pq.read_table(Path(place.folder, path)) for path in place.manifest.paths(".parquet"))
    packs = (
        pack for one in tables if "documents" in one.column_names for pack in one["documents"].to_pylist()
    )
    return {document["sample_id"]: document for pack in packs for document in pack}


def read_captions(project: Project) -> dict[str, str]:
    """Return the caption of every curated image, by its file name."""
    documents = (one for one in read_documents(project).values() if isinstance(one, dict))
    return {one["metadata"]["source"]: one["segments"][0]["text"] for one in documents}
