"""In-context learning on the drawn world: run bench/in_context.yaml, and record its evaluation.

    python bench/in_context.py HOME

It resumes in a home that has begun.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from harness import write_result

import nextscale
from nextscale.infra.manifest import read_manifest

EVALUATION = "evaluation/examples/in_context"


def main() -> None:
    """Make what is missing, and write the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home")
    project = nextscale.Project(Path(__file__).with_suffix(".yaml"), parser.parse_args().home)
    project.run(EVALUATION)
    documents, evaluation = (
        read_manifest(project.folders(key)[0]) for key in ("in_context/composed", EVALUATION)
    )
    figures = {name: value for name, value in evaluation.metadata.items() if name != "inputs"}
    write_result("in-context", figures | {"documents": documents.counts.model_dump()}, ["torch"])


if __name__ == "__main__":
    main()
