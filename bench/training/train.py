"""Measure a training job's tokens per second with four packers, and its data waits and start-up cost.

Two Ray Train workers share each step, as in a recipe, so a step takes as long as its slower pack. All packers
get the same documents and the same token cap. Their trainings run in alternation, and use every pack once.
Only the documents' tokens count, never padding.

The script then opens packs in 100,000 files, as every worker does when it starts. Last, it resumes one
checkpoint with different numbers of workers and threads. These sum floats in a different order, so their
weights drift apart:

    python -m bench.training.train [--documents 600] [--rounds 3]

`bench/training/train_step.py` measures a step on a GPU, and `bench/tokens/pack.py` simulates 1,024 GPUs.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import psutil
import pyarrow as pa
import torch
from safetensors.torch import load_file

from bench.harness import write_result
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.schemas import (
    PACKS_SCHEMA,
    DocumentTokens,
    SegmentTokens,
    to_row,
    with_metadata,
)
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.pack.packers import PACKERS, PADDING, Limits
from nextscale.jobs.pack.records import FAMILIES, Columns, Ints
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.run import run
from nextscale.jobs.train.settings import Stage, TrainSettings
from nextscale.model.scales import square
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.cost import CostModel

PACKAGES = ["torch", "deepspeed", "ray", "numpy", "pyarrow"]
WAYS = ("batch_padding", "fixed_length", "fixed_budget", "balanced")
"""The packers to compare. The first three are in the paper's table 3, and the last is nextscale's own."""
PRESET = "tiny"
SCHEDULES = [square([1, 2, 4], 16), square([1, 2, 3, 4, 6, 8], 16), square([1, 2, 3, 4, 6, 8, 10, 12], 16)]
CAPTION, TEXT = (5, 60), (20, 400)
"""The ranges of token counts for captions and for text-only documents.

Three in four documents are a caption with an image, and the rest are text only.
"""
LENGTH = 1_536
"""The maximum number of tokens in a pack."""
FILL = 0.95
"""A pack's compute budget, as a fraction of the cost of a full pack of average documents."""
WORKERS = 2
WARM_UP = 3
"""The number of initial steps that are left out of the timing."""
FILES, PACKS_EACH = 100_000, 512
CONTINUED: dict[str, dict[str, Any]] = {
    "2 workers": {},
    "1 worker": {"workers": 1},
    "3 workers": {"workers": 3},
    "2 workers with 2 threads": {"threads": 2},
    "2 workers with ZeRO 3": {"zero_stage": 3},
}
"""The stage overrides with which a two-worker checkpoint is resumed, by name."""
CONTINUED_STEPS = 10
MIB = 2**20


class Watch(SilentReporter):
    """A reporter that records when each training step ends, and the fraction of it spent waiting for data."""

    def __init__(self) -> None:
        self.ends: dict[int, float] = {}
        self.waits: dict[int, float] = {}

    def figures(self, step: int, values: dict[str, float]) -> None:
        """Record a training step's end time and the fraction of the step spent waiting for data."""
        self.ends[step], self.waits[step] = time.perf_counter(), values["data_wait"]


def main() -> None:
    """Time training with each packer, measure start-up and resumption drift, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--documents", type=int, default=600)
    parser.add_argument("--rounds", type=int, default=3, help="runs of each; medians are reported")
    options = parser.parse_args()
    with TemporaryDirectory() as name:
        folder = Path(name)
        documents = [document(number) for number in range(options.documents)]
        columns = measure(documents)
        tokenizer = publish_tokenizer(folder / "tokenizer")
        packs = {way: publish_packs(folder / way, way, documents, columns) for way in WAYS}
        found: dict[str, list[dict[str, float]]] = {way: [] for way in WAYS}
        for number in range(options.rounds):
            for way in WAYS:
                spec = training(packs[way], tokenizer, str(folder / f"{way}-{number}"))
                found[way].append(train(spec, int(columns.tokens.sum())))
                print(way, found[way][-1], flush=True)
        figures = {
            "settings": {
                "documents": options.documents,
                "tokens": int(columns.tokens.sum()),
                "pack_tokens": LENGTH,
                "preset": PRESET,
                "workers": WORKERS,
                "rounds": options.rounds,
            },
            "by_packer": {way: medians(runs) for way, runs in found.items()},
            "start_up": open_many(folder / "many"),
            "continued": continue_otherwise(packs["balanced"], tokenizer, folder / "continued"),
        }
    speeds = {way: runs["tokens_per_second"] for way, runs in figures["by_packer"].items()}
    figures["over_fixed_budget"] = {way: round(s / speeds["fixed_budget"], 2) for way, s in speeds.items()}
    write_result("train", figures, PACKAGES)


def document(number: int) -> DocumentTokens:
    """Build a random tokenised document, seeded by its number.

    Every fourth document is text only, and the rest are a caption with an image.
    """
    rng = np.random.default_rng(number)
    has_picture = number % 4 != 3
    low, high = CAPTION if has_picture else TEXT
    ids = rng.integers(0, load_text_tokenizer().size, rng.integers(low, high)).astype(np.uint32)
    segments = [SegmentTokens("text", True, ids)]
    if has_picture:
        schedule = SCHEDULES[rng.integers(len(SCHEDULES))]
        codes = rng.integers(0, TokenizerConfig.preset(PRESET).codebook_size, (2, schedule.tokens), np.uint16)
        segments.append(SegmentTokens("image", True, ids[:0], schedule.name, *codes))
    return DocumentTokens(number, "t2i" if has_picture else "text", tuple(segments))


def positions(one: DocumentTokens) -> int:
    """Return the number of sequence positions that a document takes in a pack."""
    return sum(len(s.ids) if s.kind == "text" else len(s.targets) + 1 for s in one.segments)


def measure(documents: list[DocumentTokens]) -> Columns:
    """Return the documents' ids, families, token counts and compute costs, which packers take as input.

    Attention pairs are estimated as if the mask were causal for every token.
    """
    config = TransformerConfig.preset(
        PRESET,
        text_vocabulary=load_text_tokenizer().size,
        codebook_size=TokenizerConfig.preset(PRESET).codebook_size,
        codebook_width=40,
        end_id=0,
    )
    tokens = np.array([positions(one) for one in documents])
    cost = CostModel.of(config).cost(tokens, tokens * (tokens + 1) // 2)
    families = np.array([FAMILIES.index(one.family) for one in documents])
    return Columns(np.arange(len(tokens), dtype=np.uint64), families, tokens, cost)


def publish_packs(folder: Path, way: str, documents: list[DocumentTokens], columns: Columns) -> str:
    """Pack the documents with the packer `way`, write them as the packing job does, and return the folder."""
    mean = columns.cost.sum() / columns.tokens.sum()
    pack: Ints = PACKERS[way](columns, Limits(LENGTH, FILL * LENGTH * float(mean)))
    rows = []
    for number in range(int(pack.max()) + 1):
        members = np.flatnonzero(pack == number)
        longest = int(columns.tokens[members].max()) if way in PADDING else 0
        found = [padded(documents[member], longest) for member in members]
        rows.append(
            {
                "pack": number,
                "documents": [to_row(one, positions(one), 1) | {"repeat": 0} for one in found],
                "tokens": sum(map(positions, found)),
                "cost": float(columns.cost[members].sum()),
            }
        )
    output = Output(str(folder))
    table = pa.Table.from_pylist(rows, schema=with_metadata(PACKS_SCHEMA, SCHEDULES, {}))
    files = [output.publish_table("data/packs-00000.parquet", table, 16)]
    return commit(output, "packs/bench", files, tokens=int(columns.tokens.sum()))


def padded(one: DocumentTokens, longest: int) -> DocumentTokens:
    """Pad a document to `longest` positions with text that has no loss, to imitate batch padding's cost."""
    missing = longest - positions(one)
    if missing <= 0:
        return one
    padding = SegmentTokens("text", False, np.zeros(missing, np.uint32))
    return DocumentTokens(one.sample_id, one.family, (*one.segments, padding))


def publish_tokenizer(folder: Path) -> str:
    """Write an image tokenizer with random weights as a finished training output, and return its folder."""
    ImageTokenizer(TokenizerConfig.preset(PRESET)).save_pretrained(folder / "model")
    output, files = Output(str(folder)), sorted((folder / "model").iterdir())
    return commit(
        output, "tokenizer/joint", [output.publish(f"model/{file.name}", file.read_bytes()) for file in files]
    )


def commit(output: Output, asset: str, files: list[FileEntry], **figures: int) -> str:
    """Commit an output's manifest with these files and metadata, and return the output's folder."""
    manifest = Manifest(
        asset=asset, partition=None, fingerprint="b", files=tuple(files), counts=Counts(), metadata=figures
    )
    output.commit(manifest)
    return output.uri


def training(packs: str, tokenizer: str, output: str, **changes: Any) -> JobSpec[TrainSettings]:
    """Build the job spec of a training that uses every pack once, with one pack per worker in each step.

    `changes` overrides the stage's settings.
    """
    steps = len(PackReader([packs])) // WORKERS
    usual: dict[str, Any] = {
        "level": "bench",
        "steps": steps,
        "packs_per_step": WORKERS,
        "workers": WORKERS,
        "learning_rate": 1e-3,
        "checkpoint_every": steps,
        "packing": Packing(max_tokens=LENGTH),
    }
    stage = Stage(**(usual | changes))
    return JobSpec[TrainSettings](
        asset="training/bench",
        fingerprint="b",
        inputs={"packs/bench": [packs], "tokenizer/joint": [tokenizer]},
        output=output,
        settings=TrainSettings(stage_name="bench", stage=stage, model=Model(preset=PRESET)),
    )


def train(spec: JobSpec[TrainSettings], tokens: int) -> dict[str, float]:
    """Run a training job, and return its tokens per second, mean data wait and number of steps.

    The warm-up steps and the last step are not timed. The documents' `tokens` are assumed to be spread evenly
    over the steps.
    """
    watch = Watch()
    run(spec, watch)
    steps = len(watch.ends)
    measured = range(WARM_UP + 1, steps)  # The last step also writes a checkpoint.
    return {
        "tokens_per_second": tokens * len(measured) / steps / (watch.ends[steps - 1] - watch.ends[WARM_UP]),
        "data_wait": statistics.mean(watch.waits[step] for step in measured),
        "steps": steps,
    }


def medians(runs: list[dict[str, float]]) -> dict[str, float]:
    """Return the median of each metric over the runs."""
    return {name: round(statistics.median(one[name] for one in runs), 4) for name in runs[0]}


def continue_otherwise(packs: str, tokenizer: str, folder: Path) -> dict[str, float]:
    """Resume one checkpoint with each setup in `CONTINUED`, and return how far the final weights diverge.

    Each value is the distance from the two-worker result, divided by the distance that the two-worker weights
    moved after the checkpoint.
    """
    alike: dict[str, Any] = {"packs_per_step": 6, "checkpoint_every": CONTINUED_STEPS, "decay": 0.0}
    first = training(packs, tokenizer, str(folder / "first" / "run"), steps=CONTINUED_STEPS, **alike)
    run(first, SilentReporter())
    ends = {}
    for name, how in CONTINUED.items():
        # A training resumes from the checkpoints of trainings in sibling folders, so give each its own copy.
        shutil.copytree(folder / "first", folder / name)
        place = str(folder / name / "continued")
        run(training(packs, tokenizer, place, steps=2 * CONTINUED_STEPS, **(alike | how)), SilentReporter())
        ends[name] = weights(place)
    usual, *_ = ends.values()
    moved = torch.linalg.vector_norm(usual - weights(first.output))
    return {name: float(f"{torch.linalg.vector_norm(end - usual) / moved:.1e}") for name, end in ends.items()}


def weights(output: str) -> torch.Tensor:
    """Load all weights of a finished training as one flat float64 vector."""
    found = load_file(f"{output}/model/model.safetensors")
    return torch.cat([found[name].flatten() for name in sorted(found)]).double()


def open_many(folder: Path) -> dict[str, Any]:
    """Measure the seconds and memory that `PackReader` needs to open a manifest with `FILES` pack files."""
    entries = [
        FileEntry(path=f"data/packs-{number:06d}.parquet", sha256="0" * 64, bytes=1, rows=PACKS_EACH)
        for number in range(FILES)
    ]
    output = commit(Output(str(folder)), "packs/many", entries)
    del entries
    before, start = psutil.Process().memory_info().rss, time.perf_counter()
    reader = PackReader([output])
    seconds = time.perf_counter() - start
    grown = psutil.Process().memory_info().rss - before
    assert len(reader) == FILES * PACKS_EACH
    return {"files": FILES, "seconds": round(seconds, 2), "memory_mib": round(grown / MIB)}


if __name__ == "__main__":
    main()
