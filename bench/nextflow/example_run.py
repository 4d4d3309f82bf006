"""Record the losses of `nextscale run DATA --recipe nextflow`, with its defaults.

    python -m bench.nextflow.example_run DATA --home HOME

DATA is a folder that `nextscale example-data` has written. An interrupted run resumes.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import nextscale
from bench.harness import write_result
from bench.quality.folder import PACKAGES, timed_run
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.train.held_out.prose_record import PROSE


def main() -> None:
    """Run the recipe once, and record its losses, its evaluations and the final model's loss on prose."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("--home", type=Path, required=True)
    options = parser.parse_args()
    run = timed_run([str(options.data), "--recipe", "nextflow", "--home", str(options.home)])
    figures = {name: run[name] for name in ("conserved", "losses", "evaluation")}
    (training,) = nextscale.Project(home=options.home).folders("training/rl")
    write_result("nextflow-example", figures | {PROSE: read_manifest(training).metadata[PROSE]}, PACKAGES)


if __name__ == "__main__":
    main()
