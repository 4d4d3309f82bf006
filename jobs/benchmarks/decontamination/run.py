"""Score how much each training record overlaps a benchmark item: the curation score `builtin:benchmarks`.

Its asset is `<family>/score_<name>`, and its output has the same form as any other score's. Unlike a plug-in,
it runs in the workers themselves. That is because it has the benchmarks' indexes as extra inputs, and reuses
the stored measures of images where they exist.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from nextscale.infra.families import TEXT_ONLY, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.benchmarks.decontamination.images import (
    compute_signatures,
    decode_for_measures,
    find_original,
)
from nextscale.jobs.benchmarks.decontamination.index import FILE
from nextscale.jobs.benchmarks.decontamination.settings import INDEX
from nextscale.jobs.benchmarks.decontamination.texts import PromptIndex
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.originals import Row, ShardRows
from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks
from nextscale.jobs.curate.scores.builtin_settings import Overlap
from nextscale.jobs.curate.scores.inputs import Item, read_items
from nextscale.jobs.curate.scores.run import Caller, _score
from nextscale.jobs.curate.scores.settings import PerRecordSettings
from nextscale.jobs.curate.stages import SUFFIX

_WITH_LOOKS = families_with_records("image")
"""The families whose records are single images, with a perceptual signature among their stored measures."""


def run(spec: JobSpec[PerRecordSettings], report: Reporter) -> Manifest:
    """Compare every measured record with the benchmarks, and write the overlap scores as a catalogue."""
    return _score(spec, report, _measures_folder(spec), _Matcher)


def _measures_folder(spec: JobSpec[Any]) -> str:
    return only_input(spec, next(key for key in spec.inputs if not key.startswith(INDEX)))


class _Matcher(Caller):
    """A worker that holds the benchmarks' indexes, and matches records against their images and prompts."""

    def __init__(self, spec: JobSpec[PerRecordSettings], _earlier: object = None) -> None:
        # Earlier results are not reused, because comparing is as fast as looking them up.
        super().__init__(spec)
        options = self._plugin._builtin
        assert isinstance(options, Overlap)
        self._options = options
        index = pa.concat_tables(_index(spec, key) for key in sorted(spec.inputs) if key.startswith(INDEX))
        self._prompts = index.filter(index["prompt"].is_valid()).slice(0, None if options.prompts else 0)
        self._images = index.filter(index["prompt"].is_null()).slice(0, None if options.images else 0)
        self._texts = PromptIndex(self._prompts["prompt"].to_pylist(), options.ngram)
        self._originals = Looks.of(self._images)

    def __call__(self, unit: Unit[ShardRows]) -> Receipt:
        """Compute and store the benchmark overlap scores of one work unit's training records.

        The cache of plug-in scores is bypassed, because its keys do not cover the benchmarks' indexes.
        """
        return self._publish(unit)

    def _values(self, part: ShardRows) -> Iterator[tuple[Row, Any]]:
        has_images = bool(len(self._originals)) and self._family not in TEXT_ONLY
        stored = self._stored_copies(part) if has_images and self._family in _WITH_LOOKS else None
        decodes = has_images and stored is None
        for item in read_items(self._family, part, self._spec.settings, decodes):
            try:
                copy = self._decoded_copy(item) if decodes else (stored or {}).get(item.row["source"])
            except DecodeError as error:
                yield item.row, error
                continue
            if copy is not None:
                yield item.row, (1.0, _describe_match(self._images, copy, "image"))
                continue
            share, number = self._texts.best(item.text)
            yield (
                item.row,
                (share, None if number is None else _describe_match(self._prompts, number, "prompt")),
            )

    def _stored_copies(self, part: ShardRows) -> dict[str, int | None]:
        uri = storage.join(_measures_folder(self._spec), f"data/{part.shard.name}{SUFFIX}")
        table = read_table(uri, ["source", *COLUMNS])
        table = table.filter(table["perceptual_hash"].is_valid())
        return dict(zip(table["source"].to_pylist(), self._copies(Looks.of(table)), strict=True))

    def _decoded_copy(self, item: Item) -> int | None:
        if self._family in families_with_records("video"):
            looks = compute_signatures([item.images["image"](), *item.images["others"]()])
        else:
            looks = compute_signatures(
                decode_for_measures(data) for data in item.files() if isinstance(data, bytes)
            )
        return next((copy for copy in self._copies(looks) if copy is not None), None)

    def _copies(self, looks: Looks) -> Iterator[int | None]:
        return (
            find_original(self._originals, looks, one, self._options.max_distance)
            for one in range(len(looks))
        )


def _index(spec: JobSpec[Any], key: str) -> pa.Table:
    table = read_table(storage.join(only_input(spec, key), FILE))
    return table.append_column("benchmark", pa.array([key.removeprefix(INDEX)] * len(table), pa.string()))


def _describe_match(index: pa.Table, row: int, what: str) -> str:
    return f"{index['benchmark'][row].as_py()}: {what} of {index['item'][row].as_py()}"
