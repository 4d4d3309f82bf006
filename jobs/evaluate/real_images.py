"""Random captioned images that a model was trained on, and others that were held out of all its stages.

The catalogues of its packs say which are which. Memory is bounded by the sample, not by the data.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from PIL import Image

from nextscale.infra import storage
from nextscale.infra.document import format_id, parse_id
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.manifest import _read_manifests, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.documents import caption_of
from nextscale.jobs.curate.t2i.tar_offsets import documents_in
from nextscale.jobs.evaluate.settings import MetricsSettings
from nextscale.jobs.formats.token_readers import damage_named
from nextscale.jobs.media.images import DecodeError, decode, fit_to
from nextscale.jobs.pack.inputs import _held_out
from nextscale.jobs.pack.records import make_salt, shuffle_keys
from nextscale.model.scales import ScaleSchedule

_TOKENS = "tokens/t2i/"
"""In a catalogue, a captioned image's source is this, then `<drop>|<level>/data/<tar>.parquet#<id>`."""


@dataclass(frozen=True)
class Real:
    """A curated image with its caption, and where its bytes are."""

    sample_id: str
    caption: str
    tar: str
    offset: int
    bytes: int
    pixels: int

    def load(self, schedule: ScaleSchedule) -> Image.Image:
        """The image, in the size of a schedule, as for training.

        Raises:
            UserError: its tar is damaged.
        """
        try:
            image = decode(storage.read_range(self.tar, self.offset, self.bytes), self.pixels)
        except DecodeError as error:
            what = f"image {self.sample_id} is damaged ({error.detail})"
            raise UserError(what, self.tar, "Remove its folder and run again") from error
        return fit_to(image, schedule)


@dataclass(frozen=True)
class Split:
    """Both samples, in random order; the training images of the latest stage come first."""

    held_out: list[Real]
    training: list[Real]
    trained: int
    """How many training images there are; of large stages with different images, a lower bound."""


def read_split(spec: JobSpec[MetricsSettings], report: Reporter) -> Split:
    """Draw the samples; they depend only on the inputs and the seed.

    Raises:
        UserError: a catalogue or a tar is damaged.
    """
    settings, salt = spec.settings, make_salt(spec.seed, "metrics")
    packs = [spec.inputs[f"packs/{stage}"][0] for stage in settings.trained_on]
    rows = (_still_held_out(one, spec) for one in _rows(packs[:1], "reason", "held_out"))
    held_out, _ = _draw(rows, settings.metrics.samples, salt)
    most = max(settings.metrics.searched, settings.metrics.samples)
    stages = [_draw(_rows([folder], "status", "kept"), most, salt) for folder in packs]
    training = {id_: source for drawn, _ in stages for id_, source in drawn.items()}
    chosen = list(training)[:most]
    found = _find(held_out | {id_: training[id_] for id_ in chosen}, spec.inputs["t2i/captioned"], report)
    trained = max([len(training), *(count for _, count in stages)])
    return Split([found[id_] for id_ in held_out], [found[id_] for id_ in chosen], trained)


def _rows(packs: Sequence[str], column: str, value: str) -> Iterator[pa.Table]:
    """Id and source of the captioned images that have a value in the catalogue of some packs."""
    for folder in packs:
        paths = read_manifest(folder).paths(".parquet")
        for uri in (storage.join(folder, path) for path in paths if path.startswith("data/catalogue")):
            with storage.open_input(uri) as stream, damage_named("the catalogue", uri):
                columns = ["sample_id", "source", column]
                for batch in pq.ParquetFile(stream).iter_batches(columns=columns, use_threads=False):
                    wanted = pc.and_(pc.equal(batch[column], value), pc.starts_with(batch["source"], _TOKENS))
                    yield pa.Table.from_batches([batch.filter(wanted)]).select(columns[:2])


def _still_held_out(rows: pa.Table, spec: JobSpec[MetricsSettings]) -> pa.Table:
    """A later stage may hold out less, and see the others in dialogues or edits."""
    origins = pa.ListArray.from_arrays(np.arange(len(rows) + 1), rows["sample_id"].combine_chunks())
    return rows.filter(_held_out(origins, spec.settings.held_out, spec.seed) > 0)


def _draw(tables: Iterable[pa.Table], most: int, salt: int) -> tuple[dict[str, str], int]:
    """The sources of some random rows by id, and the number of all rows."""
    drawn, count = None, 0
    for table in tables:
        count += len(table)
        both = table if drawn is None else pa.concat_tables([drawn, table])
        drawn = both.take(np.argsort(shuffle_keys(both["sample_id"].to_numpy(), salt), kind="stable")[:most])
    rows = [] if drawn is None else drawn.to_pylist()
    return {format_id(row["sample_id"]): row["source"] for row in rows}, count


def _find(sources: dict[str, str], captioned: Sequence[str], report: Reporter) -> dict[str, Real]:
    """Look images up in the catalogues of their drops."""
    folders = dict(zip((one.partition for one in _read_manifests(captioned)), captioned, strict=True))
    by_folder: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for id_, source in sources.items():
        partition, _, path = source.removeprefix(_TOKENS).partition("/")
        tar = str(PurePosixPath(path).with_suffix(".tar"))
        by_folder[folders[partition.partition("|")[0]]][parse_id(id_)] = tar
    found = {}
    for number, (folder, tars) in enumerate(by_folder.items(), 1):
        for ref, document in documents_in(folder, set(tars), sorted(set(tars.values()))):
            id_, pixels = format_id(ref.sample_id), ref.width * ref.height
            found[id_] = Real(id_, caption_of(document), ref.tar, ref.offset, ref.bytes, pixels)
        for lost in (one for one in tars if format_id(one) not in found):
            what = f"the tar is damaged (it lacks {format_id(lost)})"
            raise UserError(what, storage.join(folder, tars[lost]), "Remove its folder and run again")
        report.progress(number, len(by_folder), "drops searched")
    return found
