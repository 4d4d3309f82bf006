"""Run one case of `bench.curation.fed_device` with the nextscale on `PYTHONPATH`.

The stand-in device appends the start, the end and the size of each batch to `WORK/device.log`.
"""

from __future__ import annotations

import fcntl
import hashlib
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pyarrow as pa
import ray
import torch
from fsspec.implementations.local import LocalFileSystem

from nextscale.infra.config.inference import Inference
from nextscale.infra.files import object_stores
from nextscale.infra.job import Resources
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.runtime.batch_runner import Network, Runner
from nextscale.jobs.common.runtime.units import run_units
from nextscale.jobs.curate.originals import cut, plan_units, read_originals
from nextscale.jobs.curate.pictures.embed import EmbedWorker
from nextscale.jobs.curate.pictures.measures import RATED
from nextscale.jobs.curate.pictures.settings import Embedding, EmbedSettings
from nextscale.jobs.ingest.sources import read
from nextscale.jobs.ingest.sources.discover import list_shards
from nextscale.jobs.ingest.sources.read import read_pictures
from nextscale.jobs.ingest.sources.settings import FolderSource, WebDatasetSource

LATENCY, CONNECTIONS, SECONDS_PER_IMAGE, BATCH = 0.05, 10, 0.02, 64


class SlowStore:
    """The local disk as an object store, with a latency for each request and as many connections as s3fs."""

    def __init__(self, latency: float) -> None:
        self._files, self._latency = LocalFileSystem(auto_mkdir=True), latency
        self._connections = threading.Semaphore(CONNECTIONS)

    def __getattr__(self, name: str) -> Any:
        def request(*arguments: Any, **options: Any) -> Any:
            with self._connections:
                time.sleep(self._latency)
                return getattr(self._files, name)(*arguments, **options)

        return request


def mount_store(latency: float = LATENCY) -> None:
    """Serve `slow://PATH` from the local folder `/PATH` in this process."""
    store = SlowStore(latency)
    vars(object_stores)["connect"] = lambda uri, _: (store, uri.removeprefix("slow:/"))


def load_preprocessing() -> Any:
    """Return SigLIP's preprocessing of one image."""
    from transformers import SiglipImageProcessor

    process = SiglipImageProcessor()
    return lambda image: process(images=[image], return_tensors="pt")["pixel_values"][0]


def wait_on_device(work: Path, batch: Any) -> torch.Tensor:
    """Occupy the one device for a batch, and return some pixels as the embeddings."""
    with (work / "device.log").open("a") as log:
        fcntl.flock(log, fcntl.LOCK_EX)
        start = time.time()
        time.sleep(seconds := SECONDS_PER_IMAGE * len(batch))
        print(start, start + seconds, len(batch), file=log)
    return torch.from_numpy(np.stack([one[0, 0] for one in batch]))


class Worker(EmbedWorker):
    """The worker of `t2i/embedded`, which believes that it has a GPU."""

    def __init__(self, work: Path, output: Output, settings: EmbedSettings) -> None:
        mount_store()
        super().__init__(output, settings, [], (f"slow:/{work}/cache", "stand-in"))
        self._runner = Runner("cuda", Inference(precision="fp32"))
        network = Network(partial(wait_on_device, work), load_preprocessing(), gpu_batch=BATCH)
        vars(self)["_embedder"] = SimpleNamespace(network=network)


def run_ray_data(work: Path, output: Output, source: Any, units: list[Any]) -> None:
    """Stream batches from a reading actor to the device's actor, and write the receipts in this process."""

    class Reader:
        def __init__(self) -> None:
            mount_store()
            self._prepare = load_preprocessing()

        def __call__(self, numbers: Any) -> Iterator[dict[str, Any]]:
            (number,) = numbers["id"]
            originals = read_originals(units[number].payload, source)
            for batch in cut((self._prepare(decode(data)) for _, data in originals), lambda _: 1, BATCH):
                yield {"unit": np.full(len(batch), number), "pixels": np.stack(batch)}

    class Device:
        def __call__(self, batch: Any) -> dict[str, Any]:
            return {"unit": batch["unit"], "embedding": wait_on_device(work, batch["pixels"]).numpy()}

    context = ray.data.DataContext.get_current()
    context.enable_progress_bars, context.target_max_block_size = False, 32 << 20  # A block is one batch.
    context.execution_options.preserve_order = True
    one_actor = ray.data.ActorPoolStrategy(size=1)
    dataset = ray.data.from_items([{"id": one} for one in range(len(units))], override_num_blocks=len(units))
    dataset = dataset.map_batches(Reader, batch_size=1, compute=one_actor, num_cpus=1)
    found = defaultdict(list)
    for row in dataset.map_batches(Device, batch_size=None, compute=one_actor, num_cpus=0).iter_rows():
        unit = units[row["unit"]]
        found[unit.name].append(row["embedding"].tobytes())
        if len(found[unit.name]) == unit.size:
            entry = output.publish_table(
                f"data/{unit.name}.parquet", pa.table({"embedding": found[unit.name]})
            )
            output.finish_unit(Receipt(unit=unit.name, files=(entry,), counts=Counts()))


def plan(work: Path, source: Any) -> list[Any]:
    """Read the source once, as scoring does, and return its units. The first is cut to one batch."""
    shards, rows = list(list_shards("t2i", source)), []
    if isinstance(source, WebDatasetSource) and hasattr(read, "import_drafts"):
        shards = [replace(one, home=f"slow:/{work}/home") for one in shards]
        for shard in shards:  # The record table has the positions of the images in the tar.
            list(read.import_drafts(source, shard, 1 << 30, None))
    for shard in shards:
        for record in list(read_pictures(source, shard, 1 << 30))[: BATCH if shard is shards[0] else None]:
            data = record.image or b""
            row = {
                "source": record.source,
                "shard": shard.name,
                "bytes": len(data),
                "width": 640,
                "height": 480,
            }
            rows.append(
                dict.fromkeys((*RATED, "sample_id"), 1) | row | {"sha256": hashlib.sha256(data).hexdigest()}
            )
    return plan_units(rows, shards)


def main(work: Path, layout: str, method: str) -> None:
    """Embed the images in `work/source`."""
    mount_store(0)
    source = (WebDatasetSource if layout == "tars" else FolderSource)(uri=f"slow:/{work}/source")
    units, output = plan(work, source), Output(f"slow:/{work}/output")
    mount_store()
    ensure_ray()
    if method == "ray_data":
        run_ray_data(work, output, source, units)
    else:
        settings = EmbedSettings(source=source, max_pixels=1 << 30, embedding=Embedding(), pretrained=None)
        resources = Resources(workers=2 if method == "two_workers" else 1)
        run_units(output, units, Worker, SilentReporter(), resources, arguments=(work, output, settings))


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
