"""Measure what the demo teaches: every task before and after its training for several seeds, and longer GRPO.

    python -m bench.quality.demo_skill HOME [--seeds 0 1 2] [--grpo-steps 24]

The runs share the home's curated data, tokenizer and packs, and reuse whatever the home already has. The
longer GRPO continues the supervised model of the first seed.
"""

from __future__ import annotations

import argparse
import json
from typing import Any

from bench.harness import write_result
from bench.orchestration.demo import PACKAGES, nextscale

TASKS, REWARDS, TRAINING = "evaluation/rl/tasks", "evaluation/rl/rewards", "training/rl"


def main() -> None:
    """Run the demo's training for each seed, then the longer GRPO, and record their scores."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home", help="a new folder, or the home of a demo")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2], help="the seeds of the training")
    parser.add_argument("--grpo-steps", type=int, default=24, help="the length of the longer GRPO")
    options = parser.parse_args()
    seeds = {}
    for seed in options.seeds:
        made = run_demo(options.home, TASKS, f"seeds=[{seed}]")
        scores = made["figures"][TASKS]["tasks"]
        seeds[str(seed)] = {"tasks": {one.pop("task"): one for one in scores}, "grpo": read_rollouts(made)}
    longer = [f"seeds=[{options.seeds[0]}]", f"reinforcement.steps={options.grpo_steps}"]
    made = run_demo(options.home, REWARDS, *longer, "reinforcement.compare={samples: 160}")
    grpo = {
        "steps": options.grpo_steps,
        "rewards": made["figures"][REWARDS]["rewards"],
        **read_rollouts(made),
    }
    write_result("demo-skill", {"seeds": seeds, "longer_grpo": grpo}, PACKAGES)


def run_demo(home: str, asset: str, *settings: str) -> dict[str, Any]:
    """Build one asset of the demo with some settings, and return the run's JSON output."""
    options = [word for one in settings for word in ("--set", one)]
    output = nextscale("run", "--recipe", "demo", "--home", home, "--select", asset, "--json", *options)
    return dict(json.loads(output))


def read_rollouts(made: dict[str, Any]) -> dict[str, int]:
    """Return how many images a run's GRPO has generated, and how many of them had an advantage."""
    (counts,) = (one["counts"] for one in made["assets"] if one["asset"] == TRAINING)
    return {"images": counts["total"], "with_advantage": counts["kept"]}


if __name__ == "__main__":
    main()
