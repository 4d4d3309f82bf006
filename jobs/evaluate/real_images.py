"""Sample real captioned images for the metrics, from the model's training data and from its held-out data.

The catalogues of the model's packs record which images were trained on, and which were held out of all
stages. Memory use is bounded by the size of the sample, not of the dataset.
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

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.infra.outputs.manifest import _read_manifests, read_manifest, read_table
from nextscale.infra.outputs.splits import SPLIT, VALIDATION
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.curate.corrections.settings import captioned_folders
from nextscale.jobs.curate.documents import caption_of
from nextscale.jobs.curate.t2i.tar_offsets import PictureRef, documents_in
from nextscale.jobs.evaluate.settings import MetricsSettings
from nextscale.jobs.pack.records import make_salt, shuffle_keys
from nextscale.jobs.pack.stored_sides import HeldOutKeys
from nextscale.model.images.resizing import fit_to
from nextscale.model.scales import ScaleSchedule

_TOKENS = "tokens/t2i/"
"""The prefix of a captioned image's `source` in a pack catalogue.

It is followed by `<drop>|<level>/data/<tar>.parquet#<id>`.
"""


@dataclass(frozen=True)
class RealImage:
    """A reference to a curated real image: its caption, and the position of its bytes in a tar."""

    sample_id: str
    caption: str
    stored: PictureRef

    @property
    def pixels(self) -> int:
        """The number of pixels of the stored image."""
        return self.stored.width * self.stored.height

    def load(self, schedule: ScaleSchedule) -> Image.Image:
        """Read and decode the image, and fit it to the schedule's size as in training.

        Raises:
            UserError: the image has changed since curation, or cannot be decoded.
        """
        try:
            image = decode(self.stored.read(), self.pixels)
        except DecodeError as error:
            what = f"image {self.sample_id} cannot be decoded ({error.detail})"
            raise UserError(what, self.stored.tar, "Remove its folder and run again") from error
        return fit_to(image, schedule)


@dataclass(frozen=True)
class Split:
    """Random samples of the held-out images and of the training images.

    Each list is in random order, except that the training images of the latest stage come first.
    """

    held_out: list[RealImage]
    training: list[RealImage]
    trained: int
    """The total number of training images. It is a lower bound if large stages use different images."""


def read_split(spec: JobSpec[MetricsSettings], report: Reporter) -> Split:
    """Sample held-out and training images from the model's packs, depending only on the inputs and seed.

    Raises:
        UserError: a catalogue or a tar is damaged.
    """
    settings, salt = spec.settings, make_salt(spec.seed, "metrics")
    packs = [spec.inputs[f"packs/{stage}"][0] for stage in settings.trained_on]
    # A later stage may hold out a smaller fraction, and see the other images in dialogues or edits.
    keys = HeldOutKeys(spec.ancestors or packs, settings.held_out, spec.seed)
    validation = np.fromiter(_read_validation_ids(captioned_folders(spec.inputs)), np.uint64)
    rows = (
        one.filter(keys.contain(ids := one["sample_id"].to_numpy()) | np.isin(ids, validation))
        for one in _rows(packs[:1], "reason", "held_out")
    )
    held_out, _ = _sample_rows(rows, settings.metrics.samples, salt)
    most = max(settings.metrics.searched, settings.metrics.samples)
    stages = [_sample_rows(_rows([folder], "status", "kept"), most, salt) for folder in packs]
    training = {id_: source for drawn, _ in stages for id_, source in drawn.items()}
    chosen = list(training)[:most]
    found = _find(held_out | {id_: training[id_] for id_ in chosen}, captioned_folders(spec.inputs), report)
    trained = max([len(training), *(count for _, count in stages)])
    return Split([found[id_] for id_ in held_out], [found[id_] for id_ in chosen], trained)


def _rows(packs: Sequence[str], column: str, value: str) -> Iterator[pa.Table]:
    """Yield the ids and sources of captioned images whose `column` is `value` in the packs' catalogues."""
    for folder in packs:
        paths = read_manifest(folder).paths(".parquet")
        for uri in (storage.join(folder, path) for path in paths if path.startswith("data/catalogue")):
            with storage.open_input(uri) as stream, damage_named("the catalogue", uri):
                columns = ["sample_id", "source", column]
                for batch in pq.ParquetFile(stream).iter_batches(columns=columns, use_threads=False):
                    wanted = pc.and_(pc.equal(batch[column], value), pc.starts_with(batch["source"], _TOKENS))
                    yield pa.Table.from_batches([batch.filter(wanted)]).select(columns[:2])


def _read_validation_ids(folders: Sequence[str]) -> Iterator[int]:
    """Yield the sample ids of the curated images that are in their dataset's validation split."""
    for folder in (one for one in folders if CATALOGUE in read_manifest(one).paths(".parquet")):
        rows = read_table(storage.join(folder, CATALOGUE), ["sample_id", SPLIT])
        if SPLIT in rows.column_names:
            yield from rows.filter(pc.equal(rows[SPLIT], VALIDATION))["sample_id"].to_pylist()


def _sample_rows(tables: Iterable[pa.Table], most: int, salt: int) -> tuple[dict[str, str], int]:
    """Sample up to `most` random rows. Return their sources by sample id, and the total number of rows."""
    drawn, count = None, 0
    for table in tables:
        count += len(table)
        both = table if drawn is None else pa.concat_tables([drawn, table])
        drawn = both.take(np.argsort(shuffle_keys(both["sample_id"].to_numpy(), salt), kind="stable")[:most])
    rows = [] if drawn is None else drawn.to_pylist()
    return {format_id(row["sample_id"]): row["source"] for row in rows}, count


def _find(sources: dict[str, str], captioned: Sequence[str], report: Reporter) -> dict[str, RealImage]:
    """Look up the caption and the tar position of each image in its drop's curated output."""
    folders = dict(zip((one.partition for one in _read_manifests(captioned)), captioned, strict=True))
    by_folder: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for id_, source in sources.items():
        partition, _, path = source.removeprefix(_TOKENS).partition("/")
        tar = str(PurePosixPath(path).with_suffix(".tar"))
        by_folder[folders[partition.partition("|")[0]]][parse_id(id_)] = tar
    found = {}
    for number, (folder, tars) in enumerate(by_folder.items(), 1):
        for ref, document in documents_in(folder, set(tars), sorted(set(tars.values()))):
            id_ = format_id(ref.sample_id)
            found[id_] = RealImage(id_, caption_of(document), ref)
        for lost in (one for one in tars if format_id(one) not in found):
            what = f"the tar is damaged (it lacks {format_id(lost)})"
            raise UserError(what, storage.join(folder, tars[lost]), "Remove its folder and run again")
        report.progress(number, len(by_folder), "drops searched")
    return found
