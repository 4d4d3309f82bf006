"""Measure the response times and memory of the web UI (`nextscale up`) for a home with a million records.

    python -m bench.orchestration.pages [--records 1000000] [--against CHECKOUT] [HOME]

One shard of synthetic scenes is really curated. The large home repeats that shard's rows in every stage. Each
repeated row gets its own name, checksum and caption of about 150 characters. Each image also gets a
random embedding of SigLIP's width, and 10,000 records have corrections, half of them applied. If you name a
home, it is kept and reused.

With `--against`, a checkout of an earlier release builds the home, so that both versions can read it. Both
then serve it at once, and answer each request in turn, so that a busy machine slows them alike.
"""

from __future__ import annotations

import argparse
import html
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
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
from tests.unfitted import begin

from bench.harness import timed, write_result
from nextscale.assets.execution.build import asset_key
from nextscale.assets.execution.metadata import output_metadata
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.corrections import add_actions, mark_applied
from nextscale.assets.home.dagster_records import CHECKS_TAG
from nextscale.assets.home.locate import Locator
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, read_manifest, read_table
from nextscale.jobs.curate.corrections.log import Target
from nextscale.pipelines.cli.up import LOOPBACK, next_free
from nextscale.pipelines.workspace.data.embeddings import _locate_cache
from nextscale.pipelines.workspace.home import resume, was_begun

ROOT = Path(__file__).parents[2]
SHARD, DROP_SHARDS, REPEATS = 500, 64, 8
WIDTH, CORRECTIONS = 768, 10_000
SETTINGS = ["curation.t2i.topics.by=caption", "stages.continued.select={}"]
WORDS = pa.array([f"{number * 7919:x}" for number in range(1000, 6000)])
WALL, LIMITS = "/data/t2i/captioned", "/thresholds/t2i/filtered"
_BUILD = """
import sys
from bench.orchestration import pages
pages.build(sys.argv[1], int(sys.argv[2]))
pages.add_embeddings_and_corrections(sys.argv[1])
"""


def main() -> None:
    """Build the large home, start the web UI, time requests to it, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--records", type=int, default=1_000_000, help=f"a multiple of {SHARD}")
    parser.add_argument("home", nargs="?")
    parser.add_argument("--against", type=Path, help="a checkout of an earlier release to compare with")
    options = parser.parse_args()
    with ExitStack() as stack:
        home = os.path.abspath(options.home or stack.enter_context(TemporaryDirectory()))
        if not was_begun(home):
            builder = options.against or ROOT
            command = [sys.executable, "-c", _BUILD, home, str(options.records)]
            subprocess.run(command, cwd=builder, env=select_code(builder), check=True)
        earlier = []
        if options.against:
            copy = stack.enter_context(TemporaryDirectory(dir=Path(home).parent))
            shutil.copytree(home, copy, copy_function=link_or_copy, dirs_exist_ok=True)
            earlier.append(stack.enter_context(serve(copy, options.against)))
        port, up = stack.enter_context(serve(home, ROOT))
        loading = timed(partial(get, port, "/search/prepare?family=t2i"), "cpu")
        seconds = ask(dict([(port, up), *earlier]), options.records)
        figures = {"records": options.records, "seconds": seconds, "load": round(os.getloadavg()[1], 1)}
        figures |= {"background_loading_seconds": round(loading, 1), "memory_mib": memory(up)}
    write_result("pages", figures, ["duckdb", "pyarrow", "dagster"])


def select_code(checkout: Path) -> dict[str, str]:
    """Return the environment in which a child process imports nextscale from a checkout."""
    return os.environ | {"PYTHONPATH": str(checkout.absolute() / "src")}


def link_or_copy(source: str, target: str) -> None:
    """Hard-link a table, which never changes, and copy any other file."""
    (os.link if source.endswith(".parquet") else shutil.copy2)(source, target)


@contextmanager
def serve(home: str, checkout: Path) -> Iterator[tuple[int, psutil.Process]]:
    """Run a checkout's `nextscale up` on a home, and yield its port and its process."""
    port = next_free(3200)
    command = [str(Path(sys.executable).with_name("nextscale")), "up", f"--home={home}", f"--port={port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=select_code(checkout)) as up:
        try:
            if not any("Ctrl-C" in line for line in up.stdout or ()):
                raise SystemExit("the server did not start")
            get(port, "/dagster/server_info")  # Dagster's start must not slow the first pages.
            yield port, psutil.Process(up.pid)
        finally:
            up.send_signal(signal.SIGINT)


def get(port: int, path: str, with_images: bool = False) -> str:
    """Request a page of the web UI, and optionally each of its records' images, and return the page."""
    with urllib.request.urlopen(f"http://{LOOPBACK}:{port}{path}") as answer:
        page = str(answer.read().decode(errors="replace"))
    for image in re.findall(r'src="(/(?:thumbnail|original)[^"]*)"', page) if with_images else ():
        get(port, html.unescape(image))
    return page


def ask(servers: dict[int, psutil.Process], records: int) -> dict[str, dict[str, float]]:
    """Time several requests of each kind, and return the seconds by kind.

    Each kind has the time of its first response, and the median and maximum of the later ones. With a second
    port, it also has the earlier release's times, and the median ratio of our time to that release's.
    `cpu` is the server's mean processor time for a later response, which depends little on other programs.
    """
    found, ports = {}, list(servers)
    processes = [up.children()[0].children()[0] for up in servers.values()]
    for name, paths in list_requests(records).items():
        times: dict[int, list[float]] = {port: [] for port in ports}
        for number, path in enumerate(paths):
            if number == 1:
                before = [sum(one.cpu_times()[:2]) for one in processes]
            for port in ports[:: 1 if number % 2 else -1]:
                # The earlier release has no viewer, and shows the next record as a page.
                own = path if port == ports[0] else path.replace("/viewer/", "/record/")
                times[port].append(timed(partial(get, port, own, "with its" in name), "cpu"))
        (first, *later), *others = times.values()
        seconds = {"first": first, "median": statistics.median(later), "slowest": max(later)}
        for key, process, start in zip(("cpu", "earlier_cpu"), processes, before, strict=False):
            seconds[key] = (sum(process.cpu_times()[:2]) - start) / len(later)
        for earlier_first, *earlier in others:
            seconds |= {"earlier_first": earlier_first, "earlier_median": statistics.median(earlier)}
            seconds["ratio"] = statistics.median(a / b for a, b in zip(later, earlier, strict=True))
        found[name] = {which: round(taken, 3) for which, taken in seconds.items()}
        print(name, found[name], flush=True)
    assert all(f"{records:,} records" in get(port, WALL) for port in ports)
    return found


def list_requests(records: int) -> dict[str, list[str]]:
    """Return the paths to request, by kind. No word, name or threshold repeats, so no cache can answer."""
    some = range(1, REPEATS + 1)
    return {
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
        "the viewer's next record with its image": [
            f"/viewer/t2i/captioned?drop=t2i-0000&source=000000/scenes:0/64%23{n:09d}" for n in some
        ],
        "composition": ["/composition" for _ in some],
        "training": ["/training" for _ in some],
        "corrections": ["/corrections" for _ in some],
        "search by content": [f"{WALL}?content={n}+red+circles" for n in some],
        "looks like this one": [f"{WALL}?like={quote(f'000000/scenes:0/64#{n:09d}')}" for n in some],
    }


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
