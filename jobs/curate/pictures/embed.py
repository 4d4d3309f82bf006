"""The stages t2i/embedded and subject/embedded: compute an embedding and an aesthetic score per image.

The inputs are the measures, the encoder and the original bytes from the source. Every decodable image is
embedded, so changing a threshold does not embed anything again. The exception is an encoder that the project
trains: it learns from the filtered images, so changed filters retrain it and embed everything again.

Each network uses one CPU thread and a batch never spans two units, so an interrupted run gives the same
embeddings. Embeddings that an earlier output already has are copied from that output.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Iterator
from functools import cached_property, partial

import numpy as np
import pyarrow as pa
import torch

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts, count_rows
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import histogram
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.encoders.memory import worker_bytes
from nextscale.jobs.common.media.images import decode_covering
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.common.runtime.decoding import LazyImage
from nextscale.jobs.common.runtime.earlier import Earlier, earlier_rows
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.unit_progress import track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    kept_rows,
    mark_changed,
    quantiles,
    read_catalogue,
    read_parts,
)
from nextscale.jobs.curate.originals import (
    Row,
    ShardRows,
    plan_units,
    prefetch_originals,
    select_rows,
    take_earlier,
)
from nextscale.jobs.curate.pictures.aesthetic import LaionScorer
from nextscale.jobs.curate.pictures.embedders import Embedder, _identify, _weights_of, open_embedder
from nextscale.jobs.curate.pictures.embedding_cache import EmbeddingCache
from nextscale.jobs.curate.pictures.embeddings import SCHEMA, SUFFIX, Halves
from nextscale.jobs.curate.pictures.measures import RATED, measured_score
from nextscale.jobs.curate.pictures.settings import EmbedSettings, LaionAesthetic, SemanticEmbedder
from nextscale.jobs.curate.pictures.thresholds import ENCODER, OWN
from nextscale.jobs.curate.pictures.thumbnails import thumbnails_of
from nextscale.jobs.curate.show import show
from nextscale.jobs.curate.stages import read_record_order
from nextscale.jobs.ingest.sources.shards import read_shards

SHEET_PICTURES = 24
SEMANTIC = "tokenizer/semantic"
"""The asset key of the semantic encoder, which is an input only if the project trains that encoder."""

_DECODED_SIDE = 512
"""The side that a reduced JPEG keeps. It is the largest input of the SigLIP and CLIP encoders."""

_COLUMNS = ("sample_id", "source", "status", "reason", "detail", "shard", "width", "height")
_ROW = ("sample_id", "source", "shard", "bytes", "sha256", "width", "height", *RATED)
_SCORES = pa.schema([SCHEMA.field("source"), SCHEMA.field("aesthetic")])


def run(spec: JobSpec[EmbedSettings], report: Reporter) -> Manifest:
    """Compute an embedding and an aesthetic score for every decodable image of the drop, rejecting none.

    Raises:
        UserError: there is no encoder, or its output is not finite.
    """
    output = Output(spec.output)
    trained = spec.inputs.get(SEMANTIC, [])
    (folder,) = (place for key, places in spec.inputs.items() if key != SEMANTIC for place in places)
    kept = kept_rows(read_catalogue(folder))
    identity, encoder = _identify(spec.settings.embedding, spec.settings.pretrained, trained)
    # Running the project's own small encoder is faster than reading a cache on S3.
    cache = (spec.cache, identity) if spec.cache and encoder != OWN else None
    units = plan_units(select_rows(kept, _ROW), read_shards(folder))
    arguments = (output, spec.settings, trained, cache, spec, earlier_rows(spec.earlier, SUFFIX), folder)
    needed = _worker_bytes(spec.settings, trained) if len(units) > 1 or spec.resources.stage else 0
    receipts = run_units(
        output,
        units,
        EmbedWorker,
        report,
        spec.resources,
        arguments=arguments,
        noun="images",
        worker_bytes=needed,
    )
    files = [file for receipt in receipts for file in receipt.files]
    scores = {row["source"]: row["aesthetic"] for row in read_parts(spec.output, files, _SCORES).to_pylist()}
    aesthetic = [scores.get(source) for source in kept["source"].to_pylist()]
    catalogue = kept.select(_COLUMNS).append_column("aesthetic", pa.array(aesthetic, pa.float64()))
    catalogue = mark_changed(catalogue, set(kept["source"].to_pylist()) - scores.keys())
    embedded = kept_rows(catalogue)
    _show(output, report, embedded, folder)
    files.insert(0, output.publish_table(CATALOGUE, catalogue))
    figures = {"aesthetic": quantiles(embedded["aesthetic"]), ENCODER: encoder}
    return commit(spec, files, count_rows(catalogue), figures)


class EmbedWorker:
    """A worker that computes images' embeddings and aesthetic scores, loading each model on first use."""

    def __init__(
        self,
        output: Output,
        settings: EmbedSettings,
        trained: list[str],
        cache: tuple[str, str] | None = None,
        spec: JobSpec[EmbedSettings] | None = None,
        earlier: Earlier[Row] | None = None,
        measured: str = "",
    ) -> None:
        """Set up the worker without loading any model.

        `cache` is the home's cache folder and the encoder's hash. Without a `spec`, the worker runs on a CPU.
        `measured` is the output folder of the measuring stage. Without it, reused rows come first.
        """
        torch.set_num_threads(1)
        self._output, self._settings, self._trained = output, settings, trained
        self._earlier, self._measured = earlier, measured
        self._runner = Runner.of(spec) if spec else ON_CPU
        self._cache = EmbeddingCache(*cache, self._runner) if cache else None

    def __call__(self, unit: Unit[ShardRows]) -> Receipt:
        """Embed the images of one unit, and publish a table of their embeddings and aesthetic scores."""
        found, others = take_earlier(unit.payload, self._earlier)
        order = read_record_order(self._measured, others.shard) if found and self._measured else None
        if others.rows:
            found |= {one[0]["source"]: self._row(*one) for one in self._embed_part(others)}
        table = pa.Table.from_pylist([found[name] for name in order or found if name in found], schema=SCHEMA)
        entry = self._output.publish_table(f"data/{unit.name}{SUFFIX}", table)
        counts = Counts(total=unit.size, kept=len(table), errored=unit.size - len(table))
        return Receipt(unit=unit.name, files=(entry,), counts=counts)

    def _embed_part(self, part: ShardRows) -> Iterable[tuple[Row, Halves, float]]:
        """Read the unchanged images of a unit, and return each row with its embedding and aesthetic score."""
        originals, cached_ND = prefetch_originals(part, self._settings.source), None
        if (first := next(originals, None)) is None:
            return ()
        originals = itertools.chain([first], originals)
        if self._cache and self._cache.may_have(part.rows):  # The entry's key depends on all that is read.
            originals = iter(read := list(originals))
            cached_ND = self._cache.read([row for row, _ in read])
        rows, vectors_ND, scores = self._embed(track(originals, len(part.rows)), cached_ND)
        if self._cache and cached_ND is None and np.isfinite(vectors_ND).all():
            self._cache.store(rows, vectors_ND, part.rows)
        return zip(rows, vectors_ND, scores, strict=True)

    def _embed(
        self, originals: Iterable[tuple[Row, bytes]], vectors_ND: Halves | None
    ) -> tuple[list[Row], Halves, list[float]]:
        """Return the rows, embeddings [N, D] and aesthetic scores of images, decoding each at most once."""
        rows: list[Row] = []

        def images() -> Iterator[LazyImage]:
            for row, data in originals:
                rows.append(row)
                yield self._lazy(row, data)

        models = (self._embedder if vectors_ND is None else None, self._predictor)
        if networks := [model.network for model in models if model]:
            found = self._runner.over_images(images(), *networks)
        else:
            rows, found = [row for row, _ in originals], []
        if vectors_ND is None:
            vectors_ND = torch.stack(found[0]).cpu().numpy().astype("<f2")
        if self._predictor:
            return rows, vectors_ND, torch.stack(found[-1]).tolist()
        return rows, vectors_ND, [measured_score(None, row) for row in rows]

    def _lazy(self, row: Row, data: bytes) -> LazyImage:
        pixels = row.get("width", 0) * row.get("height", 0)
        side = _DECODED_SIDE if self._runner.settings.reduced_decoding else None
        return LazyImage(partial(decode_covering, data, side, self._settings.max_pixels), pixels)

    def _row(self, row: Row, vector_D: Halves, aesthetic: float) -> Row:
        if not (np.isfinite(vector_D).all() and math.isfinite(aesthetic)):
            what = f"the embedding of {row['source']} is not finite"
            semantic = isinstance(self._settings.embedding.encoder, SemanticEmbedder)
            place = "tokenizer.semantic" if semantic else "curation.t2i.embedding"
            raise UserError(what, place, "The weights are damaged; train or download them again")
        return {
            "sample_id": row["sample_id"],
            "source": row["source"],
            "embedding": vector_D.tobytes(),
            "aesthetic": aesthetic,
        }

    @cached_property
    def _embedder(self) -> Embedder:
        arguments = self._settings.embedding, self._settings.pretrained, tuple(self._trained), self._runner
        return keep_loaded(("embedder", *arguments), partial(open_embedder, *arguments))

    @cached_property
    def _predictor(self) -> LaionScorer | None:
        aesthetic = self._settings.embedding.aesthetic
        if not isinstance(aesthetic, LaionAesthetic):
            return None
        return keep_loaded((aesthetic, self._runner), partial(LaionScorer, aesthetic, self._runner))


def _worker_bytes(settings: EmbedSettings, trained: list[str]) -> int:
    """Estimate a CPU worker's memory in bytes. This also downloads the models once, before workers start."""
    embedding = settings.embedding
    names = [_weights_of(embedding, settings.pretrained, trained)[0]]
    if isinstance(embedding.aesthetic, LaionAesthetic):
        names.append(embedding.aesthetic.clip)
    return worker_bytes(names)


def _show(output: Output, report: Reporter, catalogue: pa.Table, scored: str) -> None:
    """Publish a histogram of the aesthetic scores, and contact sheets of the best and the worst images."""
    if not len(catalogue):
        return
    png = histogram(catalogue["aesthetic"].to_numpy(), "Aesthetic scores", "score")
    show(output, report, "aesthetic", png)
    ranked = catalogue.sort_by([("aesthetic", "ascending"), ("source", "ascending")])
    count = min(SHEET_PICTURES, len(ranked) // 2)
    ends = {
        "best": ranked.slice(len(ranked) - count).to_pylist()[::-1],
        "worst": ranked.slice(0, count).to_pylist(),
    }
    images = thumbnails_of(scored, [row for rows in ends.values() for row in rows])
    for name, rows in ends.items():
        if rows:
            shown = [images[row["source"]] for row in rows]
            labels = [f"{row['aesthetic']:.2f}" for row in rows]
            show(
                output,
                report,
                name,
                contact_sheet(shown, labels, title=f"The {name} images by aesthetic score"),
            )
