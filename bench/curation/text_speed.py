"""Measure the CPU time and memory of curating texts against datatrove, and the cores that a large file uses.

    uv venv peers/datatrove
    VIRTUAL_ENV=peers/datatrove uv pip install datatrove orjson regex tokenizers 'xxhash<4'
    apt-get download linux-doc-6.1 && dpkg -x linux-doc-6.1_*.deb linux-doc
    python -m bench.curation.text_speed ./linux-doc --datatrove ./peers/datatrove/bin/python

The texts are the Linux kernel's documentation, which includes Chinese, Japanese, Korean and Italian pages.
Its `.rst.txt` files are cut between paragraphs into texts of at least 900 characters.

The row `texts` curates the first 20,000 texts, from one JSON Lines file. Both tools split words at white
space, and use Gopher's quality rules, the rules for repeated lines and for the most frequent word pair, and
128 MinHash values of word 5-grams. Both replace e-mail addresses and write the kept texts. They differ:

- nextscale runs `nextscale run --select text/mixed`. It measures and hashes every text, also those that it
  rejects, so that a threshold can change later. It splits Chinese and Japanese into characters. It writes a
  catalogue for each stage, previews and tars, and checks them.
- datatrove (`bench/peers/text_curation.py`) runs in one process. It stops at a text's first broken rule, and
  hashes only the texts that pass. It does not confirm the pairs that LSH proposes. It writes JSON Lines.

The CPU time and the memory are those of the command's whole process tree. The memory is the peak of the sum
of the proportional set sizes. `start` is the same command on 200 texts, which shows the fixed costs.

The row `large_file` runs `text/scored` on one file of 145 MB, in which each text joins two random texts. It
records the number of work units, and the CPU time per second of wall time, which needs idle cores.

`--before CHECKOUT` adds an earlier version to the row `texts`, and counts the data files that differ from it.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

import psutil

from bench.harness import write_result
from nextscale.infra.outputs.manifest import MANIFEST, read_manifest

ROOT = Path(__file__).parents[2]
TEXTS, FEW_TEXTS, MIN_CHARACTERS, LARGE_BYTES = 20_000, 200, 900, 145_000_000


def iter_texts(folder: Path) -> Iterator[str]:
    """Yield the documentation's pages in pieces of whole paragraphs."""
    for path in sorted(folder.rglob("*.rst.txt")):
        text = ""
        for paragraph in path.read_text(encoding="utf-8").split("\n\n"):
            text += f"{paragraph}\n\n"
            if len(text) >= MIN_CHARACTERS:
                yield text.strip()
                text = ""
        if text.strip():
            yield text.strip()


def write_texts(folder: Path, texts: Iterable[str]) -> Path:
    """Write texts to one JSON Lines file in a new folder, until it has `LARGE_BYTES`. Return the folder."""
    folder.mkdir()
    with (folder / "texts.jsonl").open("wb") as file:
        for text in texts:
            file.write(json.dumps({"text": text}, ensure_ascii=False).encode() + b"\n")
            if file.tell() >= LARGE_BYTES:
                break
    return folder


def measure_tree(command: Sequence[object], log: Path, environment: Mapping[str, str]) -> dict[str, Any]:
    """Run a command, and return the CPU time, wall time and peak memory of its process tree.

    The tree is sampled, because nobody waits for Ray's workers, so `os.times` would miss their time.

    Raises:
        RuntimeError: the command failed.
    """
    seconds: dict[psutil.Process, float] = {}
    peak, start, before = 0, time.perf_counter(), sum(os.times()[2:4])
    with log.open("wb") as file:
        process = psutil.Popen(list(map(str, command)), stdout=file, stderr=file, env=environment)
        while process.poll() is None:
            with suppress(psutil.Error):
                tree = [process, *process.children(recursive=True)]
                seconds |= {member: sum(member.cpu_times()[:2]) for member in tree}
                peak = max(peak, sum(member.memory_full_info().pss for member in tree))
            time.sleep(0.2)
    if process.returncode:
        raise RuntimeError(log.read_text(encoding="utf-8"))
    return {
        "cpu_seconds": round(max(sum(seconds.values()), sum(os.times()[2:4]) - before), 1),
        "wall_seconds": round(time.perf_counter() - start, 1),
        "peak_mb": round(peak / 1e6),
    }


def run_nextscale(checkout: Path, texts: Path, home: Path, asset: str = "text/mixed") -> dict[str, Any]:
    """Build an asset in a new home with a checkout's code. Return the cost, the kept texts and the units."""
    program = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"
    source = json.dumps({"kind": "jsonl", "uri": str(texts)})
    command = [sys.executable, "-P", "-c", program, "run", "--recipe", "folder", "--fit", "off"]
    command += ["--home", str(home), "--select", asset, f"--set=sources.text={source}"]
    cost = measure_tree(command, home.with_suffix(".log"), os.environ | {"PYTHONPATH": str(checkout / "src")})
    (manifest,) = home.glob(f"curated/{asset}/**/{MANIFEST}")
    units = len(list(home.glob("curated/text/scored/*/*/data/*.scores.parquet")))
    return cost | {"kept": read_manifest(str(manifest.parent)).counts.kept, "units": units}


def run_datatrove(python: Path, texts: Path, work: Path) -> dict[str, Any]:
    """Curate the texts with datatrove, and return the cost and the number of kept texts."""
    log = work.with_suffix(".log")
    cost = measure_tree([python, "-P", ROOT / "bench/peers/text_curation.py", texts, work], log, os.environ)
    return cost | {"kept": int(log.read_text(encoding="utf-8").split()[-1])}


def compare_homes(first: Path, second: Path) -> dict[str, int]:
    """Count the curated data files of two homes, and the files whose paths or bytes differ."""
    one, other = (
        {path.relative_to(home): path.read_bytes() for path in home.glob("curated/**/data/*")}
        for home in (first, second)
    )
    paths = one.keys() | other.keys()
    return {"files": len(paths), "different_files": sum(one.get(path) != other.get(path) for path in paths)}


def main() -> None:
    """Measure both rows, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("pages", type=Path)
    parser.add_argument("--datatrove", type=Path, required=True, help="a Python that has datatrove")
    parser.add_argument("--before", type=Path, help="a checkout of an earlier version")
    options = parser.parse_args()
    texts, rng = list(islice(iter_texts(options.pages), TEXTS)), random.Random(0)
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        many, few = write_texts(work / "many", texts), write_texts(work / "few", texts[:: TEXTS // FEW_TEXTS])
        ours = run_nextscale(ROOT, many, work / "ours")
        peer = run_datatrove(options.datatrove, many, work / "peer")
        ours["start"] = run_nextscale(ROOT, few, work / "ours-start")
        peer["start"] = run_datatrove(options.datatrove, few, work / "peer-start")
        ours_net, peer_net = (one["cpu_seconds"] - one["start"]["cpu_seconds"] for one in (ours, peer))
        row = {
            "texts": len(texts),
            "bytes": (many / "texts.jsonl").stat().st_size,
            "ascii_texts": sum(map(str.isascii, texts)),
            "nextscale": ours,
            "datatrove": peer,
            "cpu_ratio": round(ours["cpu_seconds"] / peer["cpu_seconds"], 2),
            "cpu_ratio_without_start": round(ours_net / peer_net, 2),
            "memory_ratio": round(ours["peak_mb"] / peer["peak_mb"], 1),
        }
        if options.before:
            before = run_nextscale(options.before, many, work / "before")
            row["before"] = before | compare_homes(work / "before", work / "ours")
        pairs = iter(lambda: "\n\n".join(rng.sample(texts, 2)), None)
        large = run_nextscale(ROOT, write_texts(work / "large", pairs), work / "split", "text/scored")
    large |= {"bytes": LARGE_BYTES, "busy_cores": round(large["cpu_seconds"] / large["wall_seconds"], 2)}
    program = "from importlib.metadata import version; print(version('datatrove'), end='')"
    peer["version"] = subprocess.check_output([options.datatrove, "-c", program], text=True)
    write_result("text-speed", {"texts": row, "large_file": large}, ["numpy", "pyarrow", "regex"])


if __name__ == "__main__":
    main()
