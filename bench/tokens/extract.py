"""Measure the speed of token extraction relative to the bare tokenizer, and the stored size of documents.

Speed: the same images are encoded in two ways, in alternation. The bare tokenizer runs `encode_corrected` on
prepared tensors at its best batch size. Extraction takes curated JPEGs through the whole path: reading,
decoding, resizing, bucketing, encoding, building rows and writing Parquet. On a CPU, both get one core and
one thread, like one worker. The script also times extraction with `tokens.batch_size`, extraction without its
decoding thread, and decoding alone.

Size: token files are compared with plain uint16 arrays of the same data. The codes are uniformly random, and
so incompressible. The code columns are compared with arrays of targets and inputs. Whole documents are
compared with those arrays plus the caption's token ids.

    python -m bench.tokens.extract [--device cuda --batches 8 16 32 64 --pictures 2000 2000]
"""

from __future__ import annotations

import argparse
import hashlib
import io
import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import torch
from PIL import Image

from bench.harness import seconds_in_turn, write_result
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id, sample_id
from nextscale.infra.outputs.manifest import Manifest, Output, digest
from nextscale.jobs.common.formats.curated_tars import Media, tar_bytes
from nextscale.jobs.common.formats.schemas import TOKENS_SCHEMA, DocumentTokens, SegmentTokens, to_row
from nextscale.jobs.common.media.tensors import mixed_precision
from nextscale.jobs.common.runtime.attempts import new_session
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.tokenize.extract.codes import PictureEncoder, bucketed, to_pixels
from nextscale.jobs.tokenize.extract.encode import Encoder
from nextscale.jobs.tokenize.extract.plan import Plan, Tar, tar_units
from nextscale.jobs.tokenize.extract.prepare import Picture, Prepared, prepare
from nextscale.jobs.tokenize.extract.settings import Tokens, TokensSettings
from nextscale.jobs.tokenize.extract.unit import GROUP_DOCUMENTS, Extractor
from nextscale.model.levels import Level
from nextscale.model.scales import ScaleSchedule, table14
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.tokenizer import draw_ranks

PACKAGES = ["torch", "pyarrow", "pillow"]
SHAPES = ((512, 512), (640, 480), (480, 640))
"""The widths and heights of the test images, used in turn. Each matches a different row of Table 14."""

LEVEL = Level(schedule="table14", scales=12)
SCALES = {256: 12, 512: 16, 1024: 18}
CODES = 32768
CODE_COLUMNS = ("targets", "changed", "changed_values")
STORED = 1024
"""The number of documents that are written to measure the stored size."""

Pair = tuple[Document, Media]


def main() -> None:
    """Measure the speed for every tokenizer preset and the size at every level, and write the result file."""
    options = parse()
    if options.device == "cpu":
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        torch.set_num_threads(1)
    figures: dict[str, Any] = {"speed": {}, "size": {side: sizes(scales) for side, scales in SCALES.items()}}
    for preset, number, runs in zip(options.presets, options.pictures, options.runs, strict=True):
        figures["speed"][preset] = speed(preset, number, runs, options)
        print(preset, figures["speed"][preset], flush=True)
    for side, found in figures["size"].items():
        print(side, found, flush=True)
    figures["settings"] = {"threads": torch.get_num_threads(), "level": 256}
    if options.device == "cuda":
        figures["settings"]["gpu"] = torch.cuda.get_device_name()
    write_result("extract", figures, PACKAGES, options.device)


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--device", default="cpu", choices=["cpu", "cuda"])
    parser.add_argument("--presets", nargs="+", default=["photo", "nextflow"])
    parser.add_argument(
        "--pictures", type=int, nargs="+", default=[24, 1], help="number of pictures for each preset"
    )
    parser.add_argument(
        "--batches", type=int, nargs="+", default=[1, 2, 4], help="batch sizes of the tokenizer alone"
    )
    parser.add_argument(
        "--runs",
        type=int,
        nargs="+",
        default=[7, 3],
        help="alternating runs for each preset; medians are reported",
    )
    return parser.parse_args()


@dataclass(frozen=True)
class Bench:
    """The inputs of a speed test: a tokenizer, its device, and the images as a tar and as arrays."""

    tokenizer: ImageTokenizer
    device: Any
    unit: Unit[Tar]
    pictures: list[Picture]


class WithEncoder(Extractor):
    """An extractor that uses an already loaded encoder instead of loading the tokenizer itself."""

    def __init__(self, plan: Plan, encoder: Encoder) -> None:
        super().__init__(plan)
        self._encoder = encoder


def speed(preset: str, number: int, runs: int, options: argparse.Namespace) -> dict[str, Any]:
    """Time the bare tokenizer at each batch size and the whole extraction, on `number` images.

    Returns:
        The milliseconds per image of each variant, and extraction's speed relative to the bare tokenizer at
        its best batch size.
    """
    tokenizer = ImageTokenizer(TokenizerConfig.preset(preset)).eval().to(options.device)
    with tempfile.TemporaryDirectory() as folder:
        pairs = [curated(place) for place in range(number)]
        (unit,) = tar_units([publish(Path(folder) / "curated", pairs)])
        found = [prepare(*pair, LEVEL.schedules()) for pair in pairs]
        pictures = [one for each in found if isinstance(each, Prepared) for one in each.pictures]
        bench = Bench(tokenizer, options.device, unit, pictures)
        batches = [size for size in options.batches if size <= max(1, number // len(SHAPES))]
        calls: dict[str, Callable[[], object]] = {
            f"tokenizer_{size}": partial(bare, bench, size) for size in batches
        }
        calls["extraction"] = partial(extraction, bench, Path(folder))
        if batches[-1] > 1:
            calls[f"extraction_{batches[-1]}"] = partial(extraction, bench, Path(folder), batches[-1])
        calls["decoding"] = lambda: [prepare(*pair, LEVEL.schedules()) for pair in pairs]
        seconds = measure(calls, runs, options.device)
    best = min(value for name, value in seconds.items() if name.startswith("tokenizer"))
    return {
        "pictures": number,
        "runs": runs,
        "parameters": sum(weights.numel() for weights in tokenizer.parameters()),
        "milliseconds_per_picture": {name: round(1000 * one / number, 2) for name, one in seconds.items()},
        "over_tokenizer": {
            name: round(best / one, 3) for name, one in seconds.items() if "extraction" in name
        },
    }


def measure(calls: Mapping[str, Callable[[], object]], runs: int, device: str) -> dict[str, float]:
    """Time the calls in alternation, and return each call's median seconds.

    A GPU is timed by the wall clock. A CPU is timed by process time, which other processes do not affect.
    """
    if device == "cuda":
        for call in calls.values():
            call()
        return seconds_in_turn(calls, runs, device)
    found: dict[str, list[float]] = defaultdict(list)
    for _ in range(runs):
        for name, call in calls.items():
            start, own_start = time.process_time(), time.thread_time()
            call()
            found[name].append(time.process_time() - start)
            if name.startswith("extraction"):
                found[f"{name}_without_decoding_thread"].append(time.thread_time() - own_start)
            print(name, round(found[name][-1], 2), flush=True)
    return {name: statistics.median(values) for name, values in found.items()}


@torch.inference_mode()
def bare(bench: Bench, size: int) -> None:
    """Run only the tokenizer on the prepared images, in batches of `size`."""
    for batch in bucketed(bench.pictures, lambda _: size):
        pixels_B3HW = to_pixels([picture.pixels_HW3 for picture in batch], bench.device)
        generators = [torch.Generator().manual_seed(place) for place in range(len(batch))]
        with mixed_precision(pixels_B3HW.device):
            bench.tokenizer.encode_corrected(pixels_B3HW, batch[0].schedule, Correction(), generators)


def extraction(bench: Bench, folder: Path, size: int | None = None) -> None:
    """Run the whole extraction path once, from a curated tar to a published token file."""
    output = Output(str(folder / new_session()))
    tokens = Tokens(device=bench.device, batch_size=size)
    settings = TokensSettings(
        tokens=tokens, text_tokenizer="builtin", context_mode="shifted", level_name="256", level=LEVEL
    )
    plan = Plan(output, "tokenizer", "hash", settings, 0, new_session())
    pictures = PictureEncoder(bench.tokenizer, Correction(), bench.device, (lambda _: size) if size else None)
    encoder = Encoder(load_text_tokenizer(), "shifted", pictures, LEVEL.schedules(), "256")
    receipt = WithEncoder(plan, encoder)(bench.unit)
    assert receipt.counts.kept == len(bench.pictures)


def curated(place: int) -> Pair:
    """Build a curated text-to-image document and its image, a scene as a JPEG with photo-like grain."""
    sample = make_sample(0, place, 64)
    shape = SHAPES[place % len(SHAPES)]
    scene = np.asarray(Image.open(io.BytesIO(sample.png)).resize(shape, Image.Resampling.BICUBIC), np.float32)
    grain = np.random.default_rng(place).normal(0, 6, scene.shape)
    buffer = io.BytesIO()
    Image.fromarray((scene + grain).clip(0, 255).astype(np.uint8)).save(buffer, "JPEG", quality=90)
    data = buffer.getvalue()
    id_ = sample_id("t2i", [sample.caption.encode(), data])
    member = f"{format_id(id_)}.0.jpg"
    sha256 = hashlib.sha256(data).hexdigest()
    image = ImageSegment(member=member, width=shape[0], height=shape[1], sha256=sha256)
    document = Document(sample_id=id_, family="t2i", segments=(TextSegment(text=sample.caption), image))
    return document, {member: data}


def publish(folder: Path, pairs: list[Pair]) -> str:
    """Write the documents as a finished curation output with one tar, and return its folder."""
    output = Output(str(folder))
    entry = output.publish("data/a.tar", tar_bytes(pairs), len(pairs))
    counts = Counts(total=len(pairs), kept=len(pairs))
    name = digest([entry.sha256])[:16]
    output.commit(
        Manifest(asset="t2i/captioned", partition=None, fingerprint=name, files=(entry,), counts=counts)
    )
    return str(folder)


def sizes(scales: int) -> dict[str, Any]:
    """Return the bytes per document in a token file and as plain uint16 arrays, for `scales` scales."""
    schedule = next(s for s in table14(scales) if s.width == s.height)
    rows = [random_row(schedule, number) for number in range(STORED)]
    with tempfile.TemporaryDirectory() as folder:
        table = pa.Table.from_pylist(rows, schema=TOKENS_SCHEMA)
        stored = Output(folder).publish_table("tokens.parquet", table, GROUP_DOCUMENTS).bytes / STORED
        codes = column_bytes(Path(folder) / "tokens.parquet", CODE_COLUMNS) / STORED
    plain_codes = 2 * 2 * schedule.tokens
    plain = plain_codes + sum(2 * len(caption_ids(number)) for number in range(STORED)) / STORED
    return {
        "codes": schedule.tokens,
        "bytes_per_document": round(stored, 1),
        "bytes_of_codes": round(codes, 1),
        "bytes_of_plain_document": round(plain, 1),
        "bytes_of_plain_codes": plain_codes,
        "codes_smaller_by": round(1 - codes / plain_codes, 3),
        "documents_smaller_by": round(1 - stored / plain, 3),
    }


def column_bytes(path: Path, names: tuple[str, ...]) -> int:
    """Return the compressed size in bytes of the named columns in a Parquet file."""
    about = pq.ParquetFile(path).metadata
    groups = [about.row_group(group) for group in range(about.num_row_groups)]
    columns = [group.column(place) for group in groups for place in range(group.num_columns)]
    return sum(c.total_compressed_size for c in columns if c.path_in_schema in names)


def random_row(schedule: ScaleSchedule, number: int) -> dict[str, Any]:
    """Build a token file row for a text-to-image document with a scene's caption and random target codes.

    The input codes differ from the targets at the positions where self-correction would sample another code.
    """
    rng = np.random.default_rng(number)
    ranks_1N = draw_ranks(schedule, Correction(), [torch.Generator().manual_seed(number)])
    targets, others = (rng.integers(0, CODES, schedule.tokens).astype(np.uint16) for _ in range(2))
    inputs = np.where(ranks_1N[0].numpy() > 0, others, targets)
    ids = np.array(caption_ids(number), np.uint32)
    image = SegmentTokens("image", True, schedule=schedule.name, targets=targets, inputs=inputs)
    document = DocumentTokens(number * 2**50 + number, "t2i", (SegmentTokens("text", True, ids), image))
    return to_row(document, schedule.tokens + 1 + len(ids), 0)


@lru_cache(maxsize=STORED)
def caption_ids(number: int) -> tuple[int, ...]:
    """Return the text token ids of the caption of the synthetic scene with this number."""
    return tuple(load_text_tokenizer().encode(make_sample(0, number, 64).caption))


if __name__ == "__main__":
    main()
