"""Run `unified` up to its packs on a set of photos, and measure each asset's time, memory and bytes.

Two cores are too slow for the published networks, so stand-ins replace them. The captioner is a server that
sleeps, and whose own CPU time is not counted. DINOv2 has one layer of the real width, and the autoencoder has
few channels. Both have random weights. Everything else is the product's code. The stages read each photo as
often as they would read two million photos on eight GPUs.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import torch
import transformers
from tests.autoencoders import save_autoencoder
from tests.jobs.common.vlm.server import Seen, VlmServer

from bench.orchestration.photo_sets import write_caption
from nextscale.assets.home.measurements import Measurement
from nextscale.infra.config.settings import dagster_home

SELECTION = "packs/pretrain_large"

_ANSWER_SECONDS = 0.02
_STEPS_PER_PHOTO = {"pretrain_small": 0.165, "pretrain_large": 0.53}
_CACHES = {"latents-1": "tokens/t2i", "vlm": "t2i/captioned"}
"""The asset to whose bytes each folder of the home's cache is added."""


@contextmanager
def start_stand_ins(work: Path) -> Iterator[dict[str, Any]]:
    """Write the stand-in networks and start the captioner. Yield the recipe's settings that use them."""
    if not (work / "autoencoder").exists():
        torch.manual_seed(0)
        config = transformers.Dinov2Config(hidden_size=384, num_hidden_layers=1, num_attention_heads=6)
        transformers.Dinov2Model(config).save_pretrained(work / "dino")
        save_autoencoder(work / "autoencoder", layers_per_block=1)

    def answer(seen: Seen) -> dict[str, str]:
        server.seen.clear()  # The server would keep every image.
        time.sleep(_ANSWER_SECONDS)
        return {"caption": write_caption(random.Random(seen.pictures[0]))}

    with VlmServer(answer) as server:
        yield {
            "vlm": server.settings(fill_captions=True).model_dump(exclude_defaults=True) | {"kind": "openai"},
            "curation.t2i.main_subject.encoder": str(work / "dino"),
            "tokenizer.autoencoder": str(work / "autoencoder"),
            "tokenizer.min_psnr": 0.01,
            "tokens.min_psnr": 0,
        }


def list_settings(photos: Path, count: int, networks: dict[str, Any]) -> list[str]:
    """Return the overrides that name the photos and the networks, and lift a CPU's usual limits."""
    settings = networks | {
        "sources.t2i.uri": str(photos),
        "curation.t2i.main_subject.max_images": None,
        "curation.t2i.main_subject.shortlist": None,
        "curation.t2i.captions.max_asked": None,
        "curation.t2i.filters.min_side": 64,
        "reinforcement": None,
        "metrics": None,
    }
    for stage, steps in _STEPS_PER_PHOTO.items():
        settings[f"stages.{stage}.readings.min_steps"] = 1
        settings[f"stages.{stage}.readings.max_steps"] = round(steps * count)
    return [f"{key}={json.dumps(value)}" for key, value in settings.items()]


def measure_run(options: list[str], home: Path, selection: str = SELECTION) -> dict[str, Any]:
    """Run a recipe in an empty home, and return the measurements of each asset and of the whole command."""
    command = [
        str(Path(sys.executable).parent / "nextscale"),
        "run",
        "--json",
        f"--select={selection}",
        *options,
    ]
    start, samples, cpu = time.time(), [], dict[psutil.Process, float]()
    with home.with_suffix(".json").open("w+") as output, psutil.Popen(command, stdout=output) as driver:
        while driver.poll() is None:
            samples.append(_sample_processes(driver, cpu))
            time.sleep(0.5)
        if driver.returncode:
            raise subprocess.CalledProcessError(driver.returncode, command)
        output.seek(0)
        sizes = _measure_bytes(home, json.load(output)["assets"])
    assets = defaultdict[str, dict[str, float]](lambda: defaultdict(float))
    root = Path(dagster_home(str(home)), "measurements")
    for path in sorted(root.rglob("*.json"), key=lambda one: one.stat().st_mtime):
        one, end = Measurement.model_validate_json(path.read_bytes()), path.stat().st_mtime
        row = assets[key := path.parent.relative_to(root).as_posix()]
        for name, value in (one.model_dump() | {"jobs": 1, "core_seconds": one.core_seconds}).items():
            if name.endswith("seconds") or name in ("jobs", "records", "kept", "cold_workers"):
                row[name] = round(row[name] + value, 2)
        during = [sample for sample in samples if end - one.seconds <= sample[0] <= end + 0.5]
        row["driver_mib"] = max([row["driver_mib"], *(sample[1] for sample in during)])
        row["worker_mib"] = max([row["worker_mib"], *(sample[2] for sample in during)])
        row["bytes"] = sizes[key]
    return {
        "assets": assets,
        "seconds": round(time.time() - start),
        "core_seconds_of_all_processes": round(sum(cpu.values())),
        "driver_mib": max(sample[1] for sample in samples),
        "home_bytes": sum(sizes.values()),
    }


def _sample_processes(driver: psutil.Process, cpu: dict[psutil.Process, float]) -> tuple[float, int, int]:
    """Update each process's CPU time. Return the time, and the MiB of the driver and of its largest child."""
    memory = {driver: 0}
    with suppress(psutil.Error):
        for process in (driver, *driver.children(recursive=True)):
            with suppress(psutil.Error):
                cpu[process] = sum(process.cpu_times()[:2])
                memory[process] = process.memory_info().rss >> 20
    return time.time(), memory.pop(driver), max(memory.values(), default=0)


def _measure_bytes(home: Path, outputs: list[dict[str, Any]]) -> Counter[str]:
    """Return the bytes of each asset, and of the rest of the home as "". A hard link counts once."""
    folders = [(one["asset"], Path(one["folder"])) for one in outputs]
    folders += [(key, home / "cache" / name) for name, key in _CACHES.items()]
    sizes, seen = Counter[str](), set[int]()
    for key, folder in (*folders, ("", home)):
        for status in (path.stat() for path in folder.rglob("*") if path.is_file()):
            sizes[key] += status.st_size * (status.st_ino not in seen)
            seen.add(status.st_ino)
    return sizes
