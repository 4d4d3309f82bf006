"""In-context learning on the drawn world: run bench/quality/in_context.yaml, and record its evaluation.

    python -m bench.quality.in_context HOME [--steps 900]

In a home that has run, more steps continue from its last checkpoint with the same learning rates.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import nextscale
from bench.harness import write_result
from nextscale.infra.manifest import read_manifest

EVALUATION = "evaluation/examples/in_context"


def main() -> None:
    """Make what is missing, and write the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home")
    parser.add_argument("--steps", type=int, default=900, help="of the training")
    given = parser.parse_args()
    recipe = Path(__file__).with_suffix(".yaml")
    project = nextscale.Project(recipe, given.home, {"stages.examples.steps": given.steps})
    project.run(EVALUATION)
    documents, evaluation = (
        read_manifest(project.folders(key)[0]) for key in ("in_context/composed", EVALUATION)
    )
    figures = {name: value for name, value in evaluation.metadata.items() if name != "inputs"}
    figures |= {"steps": given.steps, "documents": documents.counts.model_dump()}
    write_result("in-context", figures, ["torch"])


if __name__ == "__main__":
    main()
