"""Score a model of synthetic scenes on every task, with a control for each task that has an input image.

    python -m bench.quality.tasks [--model scenes-v2] [--examples 200]
    python -m bench.quality.tasks --model ./exported --checkpoint tasks@900

A control shows the model the next example's image, and expects the original result. Every model samples with
the settings of `scenes`. With `--checkpoint`, the model is scored without controls on validation examples,
which have another seed than the tests, and the scores are added to those of the earlier checkpoints.
"""

from __future__ import annotations

import argparse
import itertools
import json
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness import RESULTS, write_result
from bench.quality.scenes import PACKAGES, TASKS, claims, share
from nextscale.jobs.evaluate.tasks.solve import solve_examples
from nextscale.jobs.generate.generator import load_generator as load_outputs
from nextscale.jobs.sample_data.scenes.checks import join_texts, list_images
from nextscale.jobs.sample_data.scenes.tasks import TEST_SEED, Example, Task, list_tasks, make_next_frames
from nextscale.jobs.sample_data.scenes.world import sample_scene
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.resolve import find_exported
from nextscale.model.exports.shipped_models import export_part
from nextscale.model.inference.generator import Generator

VALIDATION_SEED = 2_000_000
CHECKPOINTS = "tasks-checkpoints"

ANY_DISTANCE = Task("next frame, any distance", "video", partial(make_next_frames, motion="object"))
"""The next frame of the videos in which a shape may move by any distance, and not only by one cell."""


def main() -> None:
    """Score the model, and record the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--model", default="scenes-v2", help="a shipped model, or an exported one")
    parser.add_argument("--examples", type=int, default=200, help="for each task")
    parser.add_argument("--checkpoint", help="the name under which to record the scores of a checkpoint")
    parser.add_argument("--no-controls", action="store_true", help="leave out the controls")
    options = parser.parse_args()
    generator = load_generator(options.model)
    if options.checkpoint:
        scores = score_tasks(generator, list_tasks(TASKS), VALIDATION_SEED, options.examples, False)
        path = RESULTS / f"{CHECKPOINTS}-cpu.json"
        earlier = json.loads(path.read_bytes())["figures"] if path.exists() else {}
        write_result(CHECKPOINTS, earlier | {options.checkpoint: scores}, PACKAGES)
    else:
        tasks = [*list_tasks(TASKS), ANY_DISTANCE]
        scores = score_tasks(generator, tasks, TEST_SEED, options.examples, not options.no_controls)
        write_result(f"tasks-{Path(options.model).name}", scores, PACKAGES)


def load_generator(model: str) -> Generator:
    """Load a shipped or exported model at the level at which it generates by default."""
    folder = find_exported(model)
    settings = read_exported(folder)
    decoder, level = str(export_part(folder, "decoder")), settings.levels[settings.level]
    return load_outputs(f"{folder}/transformer", decoder, level, settings.text_tokenizer)


def score_tasks(
    generator: Generator, tasks: Sequence[Task], seed: int, count: int, with_controls: bool
) -> dict[str, dict[str, Any]]:
    """Return each task's accuracy, the accuracy over the four kinds of edit, and the share of true claims."""
    sampling = read_exported(find_exported("scenes")).sampling
    verdicts: dict[str, list[bool]] = {}
    for task in tasks:
        examples = task.make_examples(seed, count)
        versions = {task.name: examples}
        if with_controls and list_images([*examples[0].question, *examples[0].answer_start]):
            others = [*examples[1:], examples[0]]
            versions[f"{task.name}, control"] = list(
                map(Example.with_image_of, examples, others, strict=False)
            )
        for name, own in versions.items():
            results = solve_examples(generator, own, sampling)
            verdicts[name] = [one.check(result) for one, result in zip(own, results, strict=True)]
            if task.name == "describe":
                found = (
                    claims(join_texts(one).lower(), sample_scene(seed, n)) for n, one in enumerate(results)
                )
                verdicts[name.replace("describe", "claims")] = list(itertools.chain(*found))
            print(f"{name}: {sum(verdicts[name]) / count:.2f}", flush=True)
    for suffix in ("", ", control")[: 1 + with_controls]:
        verdicts[f"edits{suffix}"] = [one for edit in TASKS for one in verdicts.get(f"{edit}{suffix}", [])]
    return {name: share(own) for name, own in verdicts.items()}


if __name__ == "__main__":
    main()
