"""Measure what the demo teaches: every task before and after its training for several seeds, and longer GRPO.

    python -m bench.quality.demo_skill HOME [--seeds 0 1 2] [--examples 200] [--grpo-steps 24]

The runs share the home's curated data, tokenizer and packs, and reuse whatever the home already has. The
longer GRPO continues the supervised model of the first seed.

The scores before training are those of `scenes-v2` with its own decoder. They come from the results file of
`bench.quality.tasks` if that file has the same number of examples, so renew it first if a check has changed.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Sequence
from statistics import fmean
from typing import Any

from bench.harness import RESULTS, write_result
from bench.orchestration.demo import PACKAGES, nextscale
from bench.quality.scenes import TASKS as OLD_EDITS
from bench.quality.tasks import load_generator, score_tasks
from nextscale import Project
from nextscale.jobs.common.models.exported import read_exported
from nextscale.jobs.common.models.resolve import find_exported
from nextscale.jobs.generate.generator import Generator
from nextscale.jobs.sample_data.scenes.tasks import TEST_SEED, Task, list_tasks

REWARDS, TRAINING, DECODER = "evaluation/rl/rewards", "training/rl", "tokenizer/decoder"
BASE = "scenes-v2"

Scores = dict[str, dict[str, Any]]
"""Each task's accuracy, number of tests and confidence interval, by the task's name."""


def main() -> None:
    """Run the demo's training for each seed, then the longer GRPO, and record their scores."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home", help="a new folder, or the home of a demo")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2], help="the seeds of the training")
    parser.add_argument("--examples", type=int, default=200, help="the number of tests of each task")
    parser.add_argument("--grpo-steps", type=int, default=24, help="the longer GRPO's length; 0 skips it")
    options = parser.parse_args()
    tasks = list_tasks(["lighting", *OLD_EDITS])
    figures: dict[str, Any] = {"before": summarise(score_base(tasks, options.examples), tasks), "seeds": {}}
    for seed in options.seeds:
        made = run_demo(options.home, TRAINING, f"seeds=[{seed}]")
        scores = score_tasks(load_trained(options.home), tasks, TEST_SEED, options.examples, False)
        figures["seeds"][str(seed)] = summarise(scores, tasks) | {"grpo": read_rollouts(made)}
        write_result("demo-skill", figures, PACKAGES)  # A later failure must not lose the finished seeds.
    if options.grpo_steps:
        longer = [f"seeds=[{options.seeds[0]}]", f"reinforcement.steps={options.grpo_steps}"]
        made = run_demo(options.home, REWARDS, *longer, "reinforcement.compare={samples: 160}")
        grpo = {"steps": options.grpo_steps, "rewards": made["figures"][REWARDS]["rewards"]}
        write_result("demo-skill", figures | {"longer_grpo": grpo | read_rollouts(made)}, PACKAGES)


def score_base(tasks: Sequence[Task], examples: int) -> Scores:
    """Return the shipped model's scores. Only the tasks that its results file lacks are measured."""
    recorded = json.loads((RESULTS / f"tasks-{BASE}-cpu.json").read_bytes())["figures"]
    scores = {name: one for name, one in recorded.items() if one["of"] == examples}
    missing = [task for task in tasks if task.name not in scores]
    return scores | score_tasks(load_generator(BASE), missing, TEST_SEED, examples, False)


def load_trained(home: str) -> Generator:
    """Load a home's model after GRPO, with the home's decoder."""
    folders = {one.asset: str(one.folder) for one in Project(home=home).status()}
    base = read_exported(find_exported(BASE))
    return Generator.load(folders[TRAINING], folders[DECODER], base.levels[base.level], base.text_tokenizer)


def summarise(scores: Scores, tasks: Sequence[Task]) -> dict[str, Any]:
    """Return the scores of these tasks, and the mean accuracy of all of them but `lighting`."""
    own = {task.name: scores[task.name] for task in tasks}
    old = fmean(one["right"] for name, one in own.items() if name != "lighting")
    return {"tasks": own, "mean_of_old_tasks": round(old, 4)}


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
