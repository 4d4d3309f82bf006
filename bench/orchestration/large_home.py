"""Build a synthetic home with millions of records, a trained model, and a correction made after the training.

A small home is really curated, packed and trained. The large home repeats its catalogue rows with new names,
ids and captions, and has its checkpoints. It has no images or tokens, and its packs hold only their numbers.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dagster as dg
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from tests.unfitted import begin

from nextscale.assets.execution.build import asset_key, spec_of
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.corrections import mark_applied
from nextscale.assets.home.dagster_records import CHECKS_TAG
from nextscale.assets.home.history.origins import record
from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import FileEntry, Output, read_manifest, read_table
from nextscale.jobs.curate.catalogue import set_column
from nextscale.jobs.curate.corrections.log import Target
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.retrain import archive_recipe

SHARD, DROP, PACK_DOCUMENTS = 10_000, 500_000, 20
TRAINING, PACKS = "training/finetune", "packs/finetune"

_WORDS = pa.array([f"{number * 7919:x}" for number in range(1000, 6000)])
_SETTINGS = [
    *("replay=null", "metrics=null", "evaluation.stages=[]", "data_cards=false"),
    *("tokenizer_evaluation.pictures=2", "stages.finetune.workers=1"),
    *("stages.finetune.steps=2", "stages.finetune.warmup_steps=1"),
]
_SAME_ROWS = ("t2i/topics", "t2i/balanced", "t2i/deduplicated")
"""The stages that reuse the catalogue of `t2i/filtered` through a hard link, to save time and disk space."""


def build_home(folder: Path, records: int) -> None:
    """Build the home `<folder>/<records>`, whose model has read half of its packs."""
    small, home = str(folder / f"small-{records}"), str(folder / str(records))
    sizes = f"shard_records: {SHARD}, drop_shards: {DROP // SHARD}"
    for uri, count in ((small, 24), (home, records)):
        source = f"sources.t2i={{kind: scenes, count: {count}, {sizes}}}"
        batch = f"stages.finetune.packs_per_step={max(1, count // PACK_DOCUMENTS // 4)}"
        begin(uri, "finetune", [*_SETTINGS, source, batch])
    _build_both(small, home, records, TRAINING)
    for uri in (small, home):
        row = read_first_record(uri)
        target = {format_id(row["sample_id"]): Target(name=row["source"], texts={0: "a corrected caption"})}
        MatchedCorrections.of(resume(uri)).add("t2i", [("text", target)])
        mark_applied(uri)
    _build_both(small, home, records, PACKS)


def build_drop(folder: Path, small: str) -> None:
    """Write an output of `t2i/scored` with 64 shards and thumbnails of 3,400 bytes, and its filter's job."""
    workspace, output = resume(small), Output(str(folder))
    places = {one.asset.key: one for one in workspace.places()}
    real, manifest = places["t2i/scored"].folder, read_manifest(places["t2i/scored"].folder)
    scores, files, catalogue = read_table(f"{real}/{manifest.paths('.scores.parquet')[0]}"), [], []
    for number in range(64):
        rows = repeat_rows(scores, number * SHARD, SHARD)
        rows = set_column(
            rows, "sha256", [format_id(one) * 4 for one in rows["sample_id"].to_pylist()], pa.string()
        )
        rows = set_column(
            rows, "thumbnail", [one.ljust(3400, b"\0") for one in rows["thumbnail"].to_pylist()], pa.binary()
        )
        files.append(output.publish_table(f"data/{number:06d}.scores.parquet", rows))
        catalogue.append(repeat_rows(read_table(f"{real}/{CATALOGUE}"), number * SHARD, SHARD))
    files += [
        output.publish_table(CATALOGUE, pa.concat_tables(catalogue)),
        publish_shards(output, read_shards(real)),
    ]
    output.commit(manifest.model_copy(update={"files": tuple(files)}))
    output.publish(
        "filter.json", spec_of(places["t2i/filtered"], workspace.project()).model_dump_json().encode()
    )


def read_first_record(home: str) -> dict[str, Any]:
    """Return the sample id and the name of a home's first record, which is the corrected one."""
    folder = next(one.folder for one in resume(home).places() if one.asset.key == "t2i/captioned")
    return dict(read_table(f"{folder}/{CATALOGUE}", ["sample_id", "source"])[:1].to_pylist()[0])


def _build_both(small: str, home: str, records: int, key: str) -> None:
    """Build an asset and its inputs in the small home, and imitate each of them in the large home."""
    with resume(small).open_instance() as instance:
        list(materialize_stale(resume(small).project(), instance, f"+{key}"))
    workspace = resume(home)
    archive_recipe(workspace)
    with workspace.open_instance() as instance:
        drops = report_drops(workspace.project(), instance, ["t2i"])
        for real in (one for one in resume(small).places() if one.manifest):
            for number, drop in enumerate(drops["t2i"]):
                project, partition = (
                    workspace.project(),
                    real.partition and real.partition.replace("t2i-0000", drop),
                )
                place = Locator(project, drops).place(real.asset.key, partition)
                if place.manifest:
                    continue
                _imitate(real.folder, place, number * DROP, records)
                record(project, place)
                tags = {
                    "dagster/data_version": read_manifest(place.folder).hash,
                    "dagster/code_version": place.asset.code_version(project.recipe),
                    CHECKS_TAG: "passed",
                }
                event = dg.AssetMaterialization(asset_key(real.asset.key), partition=partition, tags=tags)
                instance.report_runless_asset_event(event)
            print(records, real.asset.key, flush=True)


def _imitate(real: str, place: Place, start: int, records: int) -> None:
    """Write an output like the one in the folder `real`, for the drop that begins with record `start`."""
    output, manifest = Output(place.folder), read_manifest(real)
    changes: dict[str, object] = {"partition": place.partition, "fingerprint": place.fingerprint}
    if place.asset.key == PACKS:
        changes |= {
            "files": tuple(_publish_packs(output, real, records)),
            "counts": Counts(total=records, kept=records),
        }
    elif place.asset.area.startswith(("curated/", "tokens/")):
        changes |= {
            "files": tuple(_publish_drop(place, real, start)),
            "counts": Counts(total=DROP, kept=DROP),
        }
    else:
        shutil.copytree(real, place.folder)
    output.commit(manifest.model_copy(update=changes))


def _publish_drop(place: Place, real: str, start: int) -> Iterator[FileEntry]:
    output = Output(place.folder)
    if place.asset.key in _SAME_ROWS:
        (filtered,) = Path(place.folder).parents[2].glob(f"filtered/{place.partition}/*")
        Path(place.folder, "data").mkdir(parents=True)
        os.link(filtered / CATALOGUE, Path(place.folder, CATALOGUE))
        yield from read_manifest(str(filtered)).files
        return
    rows = repeat_rows(read_table(f"{real}/{CATALOGUE}"), start, DROP)
    yield output.publish_table(CATALOGUE, rows)
    # Only the first shard has its measures, from which the correction gets its content keys.
    for path in read_manifest(real).paths(".scores.parquet") if start == 0 else ():
        yield output.publish_table(
            "data/000000.scores.parquet", repeat_rows(read_table(f"{real}/{path}"), 0, SHARD)
        )
    if place.asset.area.startswith("tokens/"):  # The tokens change with the documents.
        yield output.publish("data/fingerprint", place.fingerprint.encode())


def _publish_packs(output: Output, real: str, records: int) -> Iterator[FileEntry]:
    rows = read_table(f"{real}/data/catalogue-00000.parquet")
    for number, start in enumerate(range(0, records, DROP)):
        yield output.publish_table(f"data/catalogue-{number:05d}.parquet", repeat_rows(rows, start, DROP))
    packs = pa.table({"pack": np.arange(records // PACK_DOCUMENTS, dtype=np.int32)})
    for number, start in enumerate(range(0, len(packs), 256)):
        yield output.publish_table(f"data/packs-{number:05d}.parquet", packs.slice(start, 256))
    yield output.publish("data/fingerprint", output.uri[-16:].encode())


def repeat_rows(real: pa.Table, start: int, count: int) -> pa.Table:
    """Repeat a table's usable rows as `count` records from number `start` on, alike in every stage."""
    real = real.filter(real["reason"].is_null())
    numbers = np.arange(start, start + count)
    # The first real row is the corrected one, so it is used only once.
    table = real.take(np.where(numbers == 0, 0, 1 + numbers % (len(real) - 1)))
    shards, names = (pc.utf8_lpad(pa.array(one).cast(pa.string()), 6, "0") for one in divmod(numbers, SHARD))
    rng = np.random.default_rng(start)
    ids = rng.integers(2**64, size=count, dtype=np.uint64)
    new = {
        "sample_id": ids,
        "perceptual_hash": ~ids,
        "source": pc.binary_join_element_wise("photos/train-", shards, ".tar#", names, ".jpg", ""),
        "shard": shards,
        "unit": shards,
        "packs": pa.ListArray.from_arrays(np.arange(count + 1), (numbers // PACK_DOCUMENTS).astype(np.int32)),
    }
    if texts := {"caption", "text"}.intersection(table.column_names):
        words = [_WORDS.take(rng.integers(len(_WORDS), size=count)) for _ in range(12)]
        new |= {name: pc.binary_join_element_wise(table[name], *words, " ") for name in texts}
    return pa.table({name: new.get(name, table[name]) for name in table.column_names}, table.schema)
