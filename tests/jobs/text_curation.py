"""Run the whole of text curation over a source."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.text import filter as filter_job
from nextscale.jobs.curate.text import mix, score
from nextscale.jobs.curate.text.settings import (
    TextDuplicates,
    TextFilters,
    TextFilterSettings,
    TextMixSettings,
    TextScoreSettings,
)
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import TextRecord
from nextscale.jobs.ingest.sources.settings import Source, TextJsonlSource
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards

FILTERS = TextFilters(min_words=30)


def score_texts(texts: list[str]) -> pa.Table:
    """Return the table of measures that text/scored would store for some texts."""
    measures = score.measures(TextScoreSettings(source=TextJsonlSource(uri="unused"), max_bytes=100_000))
    rows = (measures.row(TextRecord(f"x#{n:06d}", text), Shard("s", ())) for n, text in enumerate(texts))
    return pa.Table.from_pylist(list(measures.complete(rows)), schema=measures.schema)


class Curation:
    """The stages for one source, each with a folder of its own."""

    def __init__(self, folder: Path, source: Source, drops: int = 1) -> None:
        self.folder, self.source = folder, source
        shards = list_shards("text", source)
        size = -(-len(shards) // drops)
        self.raw = {}
        for number in range(drops):
            name = f"text-{number:04d}"
            place = folder / "raw" / name
            publish_shards(Output(str(place)), shards[number * size : (number + 1) * size])
            self.raw[name] = str(place)

    def run(self, workers: int = 2, weights: dict[str, float] | None = None, seed: int = 0) -> Path:
        """Run all stages; return the folder of the last."""
        filtered = []
        for name, raw in self.raw.items():
            scored = self._job(score.run, f"scored-{name}", {"raw/text": [raw]}, self._score(), workers, name)
            settings = TextFilterSettings(filters=FILTERS, duplicates=TextDuplicates())
            inputs = {"text/scored": [scored]}
            filtered.append(self._job(filter_job.run, f"filtered-{name}", inputs, settings, workers, name))
        settings = TextMixSettings(source=self.source, max_bytes=100_000, weights=weights or {})
        return Path(self._job(mix.run, "mixed", {"text/filtered": filtered}, settings, workers, None, seed))

    def _score(self) -> TextScoreSettings:
        return TextScoreSettings(source=self.source, max_bytes=100_000)

    def _job(
        self,
        run: Any,
        name: str,
        inputs: dict[str, list[str]],
        settings: Any,
        workers: int,
        partition: str | None,
        seed: int = 0,
    ) -> str:
        output = str(self.folder / name)
        spec = JobSpec(
            asset=f"text/{name.split('-')[0]}",
            partition=partition,
            fingerprint="0" * 16,
            seed=seed,
            inputs=inputs,
            output=output,
            settings=settings,
            resources=Resources(workers=workers),
        )
        run(spec, SilentReporter())
        return output
