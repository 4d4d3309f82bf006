"""Measure whether each training of the demo earns its time, by leaving it out or adding it.

    python -m bench.quality.demo_stages HOME

HOME is a new folder, or the home of a finished demo, whose outputs are reused. Each variant has one seed.
"""

from __future__ import annotations

import argparse
import json
from typing import Any

from bench.harness import write_result
from bench.orchestration.demo import PACKAGES, nextscale
from nextscale.pipelines.cli.run import FROM_SCRATCH

VARIANTS = {
    "demo": [],
    "without sft": ["stages.sft=null", "evaluation.stages=[]"],
    "with GRPO": ["reinforcement.steps=20"],
    "with alignment": ["stages.alignment.steps=20"],
    "with continued": ["stages.continued.steps=50"],
    "from scratch": FROM_SCRATCH,
}


def main() -> None:
    """Run every variant in the home, and record its accuracies and its warnings."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home")
    home = parser.parse_args().home
    figures: dict[str, Any] = {}
    for name, settings in VARIANTS.items():
        options = [word for one in settings for word in ("--set", one)]
        made = json.loads(nextscale("run", "--recipe", "demo", "--home", home, "--json", *options))
        (tasks,) = (one["tasks"] for key, one in made["figures"].items() if key.endswith("/tasks"))
        figures[name] = {
            "accuracy": {one["task"]: round(one["after"], 3) for one in tasks},
            "warnings": made["warnings"],
        }
        write_result("demo-stages", figures, PACKAGES)  # A later failure must not lose the finished variants.


if __name__ == "__main__":
    main()
