"""Measure the response times and memory of the web UI (`nextscale up`) for a home with a million records.

    python -m bench.orchestration.pages [--records 1000000] [HOME]

One shard of synthetic scenes is really curated. The large home repeats that shard's rows in every stage. Each
repeated row gets its own name, checksum and caption of about 150 characters. Each image also gets a
random embedding of SigLIP's width, and 10,000 records have corrections, half of them applied. If you name a
home, it is kept and reused.
"""

from __future__ import annotations

import argparse
import html
import re
import signal
import statistics
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote

import dagster as dg
import numpy as np
import psutil
import pyarrow as pa
import pyarrow.compute as pc

from bench.harness import timed, write_result
from nextscale.assets.execution.build import CHECKS_TAG, asset_key
from nextscale.assets.execution.metadata import output_metadata
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.corrections import add_actions, mark_applied
from nextscale.assets.home.locate import Locator
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, read_manifest, read_table
from nextscale.jobs.curate.corrections.log import Target
from nextscale.pipelines.cli.up import LOOPBACK, next_free
from nextscale.pipelines.workspace.drafting import begin
from nextscale.pipelines.workspace.embeddings import _locate_cache
from nextscale.pipelines.workspace.home import resume, was_begun

SHARD, DROP_SHARDS, REPEATS = 500, 64, 8
WIDTH, CORRECTIONS = 768, 10_000
SETTINGS = ["curation.t2i.topics.by=caption", "stages.continued.select={}"]
WORDS = pa.array([f"{number * 7919:x}" for number in range(1000, 6000)])
WALL, LIMITS = "/data/t2i/captioned", "/thresholds/t2i/filtered"


def main() -> None:
    """Build the large home, start the web UI, time requests to it, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--records", type=int, default=1_000_000, help=f"a multiple of {SHARD}")
    parser.add_argument("home", nargs="?")
    options, port = parser.parse_args(), next_free(3200)
    with nullcontext(options.home) if options.home else TemporaryDirectory() as home:
        if not was_begun(home):
            build(home, options.records)
            add_embeddings_and_corrections(home)
        command = [
            str(Path(sys.executable).with_name("nextscale")),
            "up",
            "--home",
            home,
            "--port",
            str(port),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as up:
            try:
                if not any("Ctrl-C" in line for line in up.stdout or ()):
                    raise SystemExit("the server did not start")
                figures = {"records": options.records, "seconds": ask(port, options.records)}
                figures["memory_mib"] = memory(psutil.Process(up.pid))
            finally:
                up.send_signal(signal.SIGINT)
    write_result("pages", figures, ["duckdb", "pyarrow", "dagster"])


def ask(port: int, records: int) -> dict[str, dict[str, float]]:
    """Time several requests of each kind to the web UI, and return the seconds by kind.

    Each kind has the time of its first response, and the median and maximum of the later ones. No search
    word, name or threshold is requested twice, so those responses cannot come from a cache.
    """

    def get(path: str) -> str:
        with urllib.request.urlopen(f"http://{LOOPBACK}:{port}{path}") as answer:
            return str(answer.read().decode(errors="replace"))

    def with_pictures(path: str) -> None:
        for picture in re.findall(r'src="(/thumbnail[^"]*)"', get(path)):
            get(html.unescape(picture))

    some = range(1, REPEATS + 1)
    kinds = {
        "overview": ["/" for _ in some],
        "first page": [WALL for _ in some],
        "a late page with its pictures": [f"{WALL}?page={records // 600 * n}" for n in some],
        "filter by reason": [f"{WALL}?reason=near_duplicate&page={n * n}" for n in some],
        "filter by words": [f"{WALL}?words=red+{WORDS[n]}" for n in some],
        "filter by rare words": [f"{WALL}?words={WORDS[n]}+{WORDS[-n]}" for n in some],
        "filter by name": [f"{WALL}?source=000{n}23/" for n in some],
        "sliders and histograms": [LIMITS for _ in some],
        "a slider": [f"{LIMITS}/outcome?min_sharpness={15 * n}&min_entropy=0.1" for n in some],
        "a record": [
            f"/record/t2i/balanced?drop=t2i-0000&source={n:06d}/scenes:0/64%23000000001" for n in some
        ],
        "corrections": ["/corrections" for _ in some],
        "search by content": [f"{WALL}?content={n}+red+circles" for n in some],
        "looks like this one": [f"{WALL}?like={quote(f'000000/scenes:0/64#{n:09d}')}" for n in some],
    }
    found = {}
    for name, paths in kinds.items():
        first, *later = (
            timed(partial(with_pictures if "pictures" in name else get, path), "cpu") for path in paths
        )
        seconds = {"first": first, "median": statistics.median(later), "slowest": max(later)}
        found[name] = {which: round(taken, 3) for which, taken in seconds.items()}
        print(name, found[name], flush=True)
    assert f"{records:,} records" in get(WALL)
    return found


def memory(up: psutil.Process) -> dict[str, int]:
    """Return the web server's peak memory and the current memory of all `nextscale up` processes, in MiB.

    The total includes Dagster's daemon and code servers.
    """
    (server,) = up.children()[0].children()
    peak = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[0]
    every = sum(process.memory_full_info().pss for process in (up, *up.children(recursive=True)))
    return {"web_server_peak": int(peak) >> 10, "all_processes": every >> 20}


def build(home: str, records: int) -> None:
    """Fill a home with text-to-image curation outputs for `records` records, by repeating one real shard.

    The outputs have their tables, but no tars of images.
    """
    with TemporaryDirectory() as folder:
        small, large = (
            begin(place, "demo", [*SETTINGS, f"sources.t2i.count={count}"])
            for place, count in ((folder, SHARD), (home, records))
        )
        with small.open_instance() as instance:
            real = {one.asset: one.folder for one in materialize_stale(small.project(), instance, "t2i/*")}
        with large.open_instance() as instance:
            project = large.project()
            drops = report_drops(project, instance, ["t2i"])
            for key, model in real.items():
                manifest = read_manifest(model)
                # Reuse the real metadata, with its preview images, so that the events have a realistic size.
                metadata = output_metadata(key, model, manifest)
                for number, drop in enumerate(drops["t2i"]):
                    place = Locator(project, drops).place(key, drop)
                    shards = range(records // SHARD)[number * DROP_SHARDS :][:DROP_SHARDS]
                    files = tuple(publish(Output(place.folder), model, shards))
                    counts = sum([manifest.counts] * len(shards), Counts())
                    made = Output(place.folder).commit(
                        manifest.model_copy(update={"files": files, "counts": counts})
                    )
                    tags = {
                        "dagster/data_version": made.hash,
                        "dagster/code_version": place.asset.code_version(project.recipe),
                        CHECKS_TAG: "passed",
                    }
                    event = dg.AssetMaterialization(
                        asset_key(key), metadata=metadata, partition=drop, tags=tags
                    )
                    instance.report_runless_asset_event(event)
                print(key, flush=True)


def add_embeddings_and_corrections(home: str) -> None:
    """Give every image a random embedding for searching, and correct some records of every drop."""
    workspace, rng = resume(home), np.random.default_rng(0)
    scored = [one for one in workspace.places() if one.asset.key == "t2i/scored" and one.manifest]
    for place in scored:
        names = read_table(f"{place.folder}/{CATALOGUE}", ["source"])["source"]
        vectors_ND = rng.standard_normal((len(names), WIDTH), np.float32) / WIDTH**0.5
        table = pa.table({"source": names, "embedding": [row.tobytes() for row in vectors_ND.astype("<f2")]})
        output = Output(_locate_cache(workspace.project(), place))
        files = (output.publish_table("data/all.embeddings.parquet", table),)
        output.commit(
            Manifest(asset="t2i/embedded", partition=None, fingerprint="", files=files, counts=Counts())
        )
    captioned = [one.folder for one in workspace.places() if one.asset.key == "t2i/captioned"]
    rows = pa.concat_tables(read_table(f"{one}/{CATALOGUE}", ["sample_id", "source"]) for one in captioned)
    chosen = rows.take(rng.choice(len(rows), min(CORRECTIONS, len(rows)), replace=False)).to_pylist()
    for half in (chosen[::2], chosen[1::2]):
        mark_applied(home)
        targets = [
            (format_id(row["sample_id"]), Target(name=row["source"], texts={0: "a text"})) for row in half
        ]
        add_actions(home, "t2i", [("text", dict(targets[n : n + 10])) for n in range(0, len(targets), 10)])


def publish(output: Output, model: str, shards: range) -> Iterator[FileEntry]:
    """Copy the tables of the real output folder `model` once per shard, and yield the published files."""
    for path in read_manifest(model).paths(".parquet"):
        table = read_table(f"{model}/{path}")
        if path.endswith(".scores.parquet"):
            table = table.select(["source", "shard", "colours", "thumbnail"])
            yield from (
                output.publish_table(f"data/{n:06d}.scores.parquet", varied(table, n)) for n in shards
            )
        elif "status" in table.column_names:
            yield output.publish_table(path, pa.concat_tables(varied(table, n) for n in shards))


def varied(table: pa.Table, shard: int) -> pa.Table:
    """Return a copy of a table with new names, ids, checksums and captions, as if from another shard.

    Without these changes, the repeated rows would compress better than real data.
    """
    rng, rows = np.random.default_rng(shard), len(table)
    new: dict[str, Any] = {
        "source": pc.binary_join_element_wise(f"{shard:06d}", table["source"], "/"),
        "shard": [f"{shard:06d}"] * rows,
        "sample_id": rng.integers(2**63, size=rows, dtype=np.uint64),
        "sha256": rng.bytes(32 * rows).hex(" ", 32).split(),
    }
    if "caption" in table.column_names:
        words = (WORDS.take(rng.integers(len(WORDS), size=rows)) for _ in range(12))
        new["caption"] = new["text"] = pc.binary_join_element_wise(table["caption"], *words, " ")
    return pa.table({name: new.get(name, table[name]) for name in table.column_names}, table.schema)


if __name__ == "__main__":
    main()
