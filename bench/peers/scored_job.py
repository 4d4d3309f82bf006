"""Run the `t2i/scored` job over a folder of images: `python bench/peers/scored_job.py FOLDER OUTPUT`."""

from __future__ import annotations

import sys

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.t2i.score import run
from nextscale.jobs.ingest.sources.discover import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.ingest.sources.shards import publish_shards


def main() -> None:
    """List the images of the folder on the command line as one drop, and run the scoring job on them."""
    folder, output = sys.argv[1:]
    source = FolderSource(uri=folder, drop_shards=1_000)
    publish_shards(Output(f"{output}/raw"), list_shards("t2i", source))
    settings = ScoreSettings(source=source, max_bytes=50_000_000, max_pixels=100_000_000)
    spec = JobSpec(
        asset="t2i/scored",
        partition="t2i-0000",
        fingerprint="0" * 16,
        inputs={"raw/t2i": [f"{output}/raw"]},
        output=f"{output}/scored",
        settings=settings,
    )
    run(spec, SilentReporter())


if __name__ == "__main__":
    main()
