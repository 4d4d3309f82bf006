"""Measure the speed and memory of the whole packing job, on documents that contain real token data.

Each document has a caption and a 256x256 image of uniformly random, incompressible codes. There are 2,048
distinct documents, repeated under different ids. They are packed as for a training stage: the job plans the
packs and then moves the rows into them on Ray. Memory is summed over all processes, including Ray's own. It
should hardly grow with the number of documents:

    python -m bench.tokens.pack_moved [--documents 400000 1600000] [--folder SCRATCH]
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from bench.harness import write_result
from bench.tokens.extract import random_row
from bench.tokens.memory import run_watched
from bench.tokens.pack_mix import commit_tokens
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.schemas import TOKENS_SCHEMA, with_metadata
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.pack.settings import Packing, PackSettings
from nextscale.jobs.tokenize.extract.unit import GROUP_DOCUMENTS
from nextscale.model.scales import table14
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.sequence.cost import allowed_pairs
from nextscale.model.transformer.sequence.layout import ImagePart

PACKAGES = ["numpy", "pyarrow", "ray"]
DIFFERENT = 2048
FILE_DOCUMENTS = 1 << 15
MAX_TOKENS = 16_384


def main() -> None:
    """Run the packing job for each number of documents, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--documents", type=int, nargs="+", default=[400_000, 1_600_000])
    parser.add_argument("--folder", type=Path, help="for token files and packs; default: a temporary one")
    parser.add_argument("--part", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.part:
        pack_part(options.part)
        return
    figures: dict[str, Any] = {"load_before": os.getloadavg(), "max_tokens": MAX_TOKENS}
    figures["by_documents"] = {str(count): packed(count, options.folder) for count in options.documents}
    write_result("pack-moved", figures | {"load_after": os.getloadavg()}, PACKAGES)


def packed(count: int, scratch: Path | None) -> dict[str, Any]:
    """Write `count` documents, pack them in a subprocess, and return its speed and peak memory.

    The memory includes the subprocess's children.
    """
    with tempfile.TemporaryDirectory(dir=scratch) as name:
        folder = Path(name)
        stored = write_tokens(folder / "tokens", count)
        save_tokenizer(folder / "tokenizer")
        found = run_watched([sys.executable, "-m", "bench.tokens.pack_moved", "--part", str(folder)])
    found |= {"token_bytes": stored, "mib_per_second": round(stored / 2**20 / found["seconds"], 1)}
    print(count, found, flush=True)
    return found


def write_tokens(folder: Path, count: int) -> int:
    """Write a finished extraction output with `count` documents, and return its size in bytes."""
    schedule = next(s for s in table14(12) if s.width == s.height)
    rows = [random_row(schedule, number) for number in range(DIFFERENT)]
    codes = np.zeros(schedule.tokens, np.uint16)
    for row in rows:
        words = row["tokens"] - schedule.tokens - 1
        row["pairs"] = words * (words + 1) // 2 + words * (schedule.tokens + 1)
        row["pairs"] += allowed_pairs([ImagePart(schedule, codes, codes, True)], "shifted")
    different = pa.Table.from_pylist(
        rows, schema=with_metadata(TOKENS_SCHEMA, [schedule], {"tokenizer": "t"})
    )
    output, rng = Output(str(folder)), np.random.default_rng(0)
    entries, tokens, pairs = [], 0, 0
    for first in range(0, count, FILE_DOCUMENTS):
        size = min(FILE_DOCUMENTS, count - first)
        table = different.take(rng.integers(0, DIFFERENT, size))
        ids = pa.array(rng.integers(0, 2**64, size, np.uint64))
        origins = pa.ListArray.from_arrays(np.arange(size + 1, dtype=np.int32), ids)
        for name, column in (("sample_id", ids), ("origins", origins)):
            place = table.schema.get_field_index(name)
            table = table.set_column(place, table.schema.field(place), column)
        tokens += int(table["tokens"].to_numpy().sum(dtype=np.int64))
        pairs += int(table["pairs"].to_numpy().sum())
        entries.append(output.publish_table(f"data/unit-{first:012d}.parquet", table, GROUP_DOCUMENTS))
    commit_tokens(output, entries, {"t2i": {"documents": count, "tokens": tokens, "pairs": pairs}})
    return sum(entry.bytes for entry in entries)


def save_tokenizer(folder: Path) -> None:
    """Write a tiny tokenizer as a finished `tokenizer/joint` output, whose configuration packing reads."""
    ImageTokenizer(TokenizerConfig.preset("tiny")).save_pretrained(folder / "data")
    output = Output(str(folder))
    files = tuple(
        output.publish(f"data/{path.name}", path.read_bytes()) for path in sorted((folder / "data").iterdir())
    )
    output.commit(
        Manifest(asset="tokenizer/joint", partition=None, fingerprint="f", files=files, counts=Counts())
    )


def pack_part(folder: Path) -> None:
    """Run the packing job and print its metrics as JSON. This is the body of the measured subprocess."""
    from nextscale.infra.launching.local_ray import ensure_ray
    from nextscale.jobs.pack.run import run

    ensure_ray()
    spec: JobSpec[Any] = JobSpec[PackSettings](
        asset="packs/stage",
        fingerprint="f",
        inputs={"tokens/t2i": [str(folder / "tokens")], "tokenizer/joint": [str(folder / "tokenizer")]},
        output=str(folder / "packs"),
        settings=PackSettings(
            stage_name="stage",
            mixture={"t2i": 1.0},
            packing=Packing(max_tokens=MAX_TOKENS),
            model=Model(preset="tiny"),
        ),
    )
    start = time.perf_counter()
    manifest = run(spec, SilentReporter())
    seconds = round(time.perf_counter() - start, 2)
    names = ("packs", "packs_over_bound", "bytes", "windows")
    figures = {name: manifest.metadata[name] for name in names}
    print(json.dumps({"seconds": seconds, "kept": manifest.counts.kept, **figures}))


if __name__ == "__main__":
    main()
