"""Measure the results, time and memory of `nextscale run DATA --recipe nextflow`, with its defaults.

    python -m bench.nextflow.example_run DATA --home HOME

DATA is a folder that `nextscale example-data` has written.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import nextscale
from bench.harness import write_result
from bench.quality.folder import PACKAGES, timed_run
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.train.prose_record import PROSE


def main() -> None:
    """Run the recipe once, and record its times, its losses and the final model's loss on prose."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("--home", type=Path, required=True, help="an empty one, which is kept")
    options = parser.parse_args()
    if options.home.exists() and any(options.home.iterdir()):
        parser.error(f"{options.home} is not empty, so its run would reuse results")
    figures = timed_run([str(options.data), "--recipe", "nextflow", "--home", str(options.home)])
    del figures["cpu_seconds"]  # It counts all cores of the machine, also those that the run may not use.
    (training,) = nextscale.Project(home=options.home).folders("training/rl")
    write_result("nextflow-example", figures | {PROSE: read_manifest(training).metadata[PROSE]}, PACKAGES)


if __name__ == "__main__":
    main()
