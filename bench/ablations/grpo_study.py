"""Measure what GRPO gains on synthetic scenes, with a baseline, single changes to it, and another reward.

    python -m bench.ablations.grpo_study --model FOLDER [--home FOLDER]

The model should be half trained; docs/results/reinforcement.md says which one was used. It trains on prompts
about several shapes. It is evaluated on held-out prompts before and after training, with the same seeds. With
`--home`, an interrupted study resumes.
"""

from __future__ import annotations

import argparse
import io
import json
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread
from typing import Any

import numpy as np
import torch
from PIL import Image

from bench.harness import write_result
from nextscale.infra.files.storage import publish_bytes
from nextscale.infra.outputs.manifest import Output, digest, read_table
from nextscale.jobs.common.charts.bars import loss_curves
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.common.training.reporting.publish import METRICS, WINDOW, is_trained
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.reinforce.flow_grpo_server import make_server
from nextscale.jobs.reinforce.run import reinforce
from nextscale.jobs.reinforce.settings import HOW_IT_RUNS, Reinforcement, ReinforceSettings
from nextscale.jobs.sample_data.scenes.prompts import random_prompts
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.resolve import find_exported
from nextscale.model.images.tensors import to_images
from nextscale.model.inference.generator import Ask, of_images
from nextscale.model.inference.outputs import images
from nextscale.model.inference.settings import Sampling
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.writer import Request

PICTURE = Path(__file__).parents[2] / "docs/pictures/grpo.png"

SEVERAL = ("two_object", "counting", "position", "color_attr")
PROMPTS = random_prompts(100, 1400, SEVERAL)
UNSEEN = {one.truth for one in PROMPTS if int(digest(one.truth.to_dict()), 16) % 3 == 0}
HELD_OUT = [one for one in PROMPTS if one.truth in UNSEEN][:400]
"""The evaluation prompts. No training prompt has the same clauses and background, in any wording."""
SINGLE = random_prompts(101, 60, ("single_object", "colors", "place"))
"""Single-shape prompts, which are never trained on. They show whether the model forgets."""
DRAWN_AT_ONCE = 10
SAMPLING = Sampling(guidance=1, temperature=0.8, final_temperature=0.1)

BASELINE: dict[str, Any] = {
    "sampling": SAMPLING.model_dump(),
    "steps": 80,
    "prompts_per_step": 4,
    "pictures_per_prompt": 8,
    "scales": 4,
    "adapter_rank": 16,
    "learning_rate": 1e-3,
    "final_learning_rate": 0.1,
    "rewards": {"right": {"kind": "scenes", "strict": True}, "claims": {"kind": "scenes"}},
}
TRIALS: dict[str, dict[str, Any]] = {
    "baseline, 320 steps": {"steps": 320},
    "baseline": {},
    "all scales": {"scales": 6},
    "alpha 0": {"scale_reweight": 0},
    "mask instead of adapter": {"adapter_rank": 0, "learning_rate": 1e-4},
}


def main() -> None:
    """Run every trial with every seed, and write the result file and a chart of the reward."""
    options = parse()
    model = find_exported(options.model)
    server = make_server(
        lambda pixels, *_: ({"avg": [-kilobytes(p) for p in to_images(pixels * 2 - 1)]}, None), "127.0.0.1", 0
    )
    Thread(target=server.serve_forever, daemon=True).start()
    small = {"kind": "http", "url": f"http://127.0.0.1:{server.server_port}"}
    other = {
        "steps": 30,
        "rewards": {"small": small, "right": {"kind": "scenes", "strict": True, "weight": 0}},
    }
    with (
        nullcontext(options.home) if options.home else TemporaryDirectory() as home,
        ProcessPoolExecutor(options.processes, get_context("spawn"), torch.set_num_threads, (1,)) as pool,
    ):
        start = pool.submit(evaluate, model, f"{model}/transformer")
        running = {
            name: pool.map(partial(run, home, model, one), range(options.seeds))
            for name, one in TRIALS.items()
        }
        running["small JPEG files"] = pool.map(partial(run, home, model, other), [0])
        before, runs = start.result(), {name: list(found) for name, found in running.items()}
    figures = {
        "settings": {
            "baseline": BASELINE,
            "changes": TRIALS,
            "prompts": len(HELD_OUT),
            "seeds": options.seeds,
        },
        "before": {measure: round(float(np.mean(values)), 3) for measure, values in before.items()},
        "trials": {name: summary(before, runs["baseline"], found) for name, found in runs.items()},
    }
    write_result("grpo-study", figures, ["torch"])
    curves = {f"seed {seed}": one["curve"] for seed, one in enumerate(runs["baseline, 320 steps"])}
    PICTURE.write_bytes(
        loss_curves(range(1, 321), curves, "Reward during training", "share of right pictures")
    )


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--model", default="builtin", help="a folder that `nextscale export` wrote")
    parser.add_argument("--home", help="where the trainings are kept")
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--processes", type=int, default=2, help="trainings side by side")
    return parser.parse_args()


def run(home: str, model: str, changes: dict[str, Any], seed: int) -> dict[str, Any]:
    """Train the model with GRPO, using the baseline settings plus `changes`, and evaluate the result.

    Returns:
        The per-prompt metrics of `evaluate`, plus the reward (`curve`) and `diversity` of each training step.
    """
    exported, file = read_exported(model), f"{home}/prompts-{seed}.jsonl"
    prompts = [one for one in PROMPTS if one.truth not in UNSEEN]
    publish_bytes(
        file, "\n".join(json.dumps({"prompt": one.text} | one.truth.to_dict()) for one in prompts).encode()
    )
    given = {
        "level": exported.level,
        "start_from": f"{model}/transformer",
        "prompts": {"path": file},
    }
    section = Reinforcement.model_validate(given | BASELINE | changes)
    settings = ReinforceSettings(
        reinforcement=section, level=exported.levels[exported.level], model=Model(preset="tiny")
    )
    name = digest([as_compared(section, HOW_IT_RUNS), seed])[:16]
    task = Task(f"{home}/{name}", seed, {"tokenizer/decoder": [f"{model}/decoder"]}, settings, name)
    if not is_trained(Output(task.output)) and (error := reinforce(ALONE, task)):
        raise SystemExit(str(error))
    judged = Path(task.output, "held-out.json")
    if not judged.exists():
        publish_bytes(str(judged), json.dumps(evaluate(model, f"{task.output}/model")).encode())
    found: dict[str, Any] = json.loads(judged.read_text())
    print(changes, seed, {measure: f"{np.mean(values):.3f}" for measure, values in found.items()}, flush=True)
    metrics = read_table(f"{task.output}/{METRICS}").to_pydict()
    return found | {"curve": metrics["reward/right"], "diversity": metrics["diversity"]}


def evaluate(model: str, transformer: str) -> dict[str, list[float]]:
    """Generate an image for each held-out prompt, and return each metric as a list of per-prompt values."""
    exported, prompts = read_exported(model), [*HELD_OUT, *SINGLE]
    generator = load_generator(transformer, f"{model}/decoder", exported.levels[exported.level], "builtin")
    requests = [
        Request(seed=seed, context=generator.context(Ask(prompt.text)), schedule=generator.schedule)
        for seed, prompt in enumerate(prompts)
    ]
    pictures = []
    for start in range(0, len(requests), DRAWN_AT_ONCE):
        drawn = generate(generator.transformer, requests[start : start + DRAWN_AT_ONCE], of_images(SAMPLING))
        pictures += [images(written)[0] for written in generator.decode(drawn)]
    verdicts = [verify(picture, prompt.truth) for picture, prompt in zip(pictures, prompts, strict=True)]
    several, single = verdicts[: len(HELD_OUT)], verdicts[len(HELD_OUT) :]
    return {
        "claims_right": [verdict.score for verdict in several],
        "pictures_right": [float(verdict.passed) for verdict in several],
        "single_shapes_right": [float(verdict.passed) for verdict in single],
        "jpeg_kilobytes": [kilobytes(picture) for picture in pictures],
    }


def kilobytes(picture: Image.Image) -> float:
    """Return the size of an image in kilobytes when it is saved as a JPEG of quality 95."""
    file = io.BytesIO()
    picture.save(file, "JPEG", quality=95)
    return file.tell() / 1000


def summary(
    before: dict[str, list[float]], baseline: list[dict[str, Any]], runs: list[dict[str, Any]]
) -> dict[str, Any]:
    """Summarise a trial: each metric's mean per seed, and its gain over the initial model and the baseline.

    The summary also has the sample diversity at the start and at the end of training.
    """
    diversity = np.mean([one["diversity"] for one in runs], axis=0)
    found: dict[str, Any] = {
        "diversity": np.round([diversity[:5].mean(), diversity[-WINDOW:].mean()], 3).tolist()
    }
    for measure, values in before.items():
        after, usual = (np.array([one[measure] for one in some[: len(runs)]]) for some in (runs, baseline))
        found[measure] = {
            "by_seed": after.mean(1).round(3).tolist(),
            "gain": estimate(after - values),
            "over_baseline": estimate(after - usual),
        }
    return found


def estimate(gains: np.ndarray[Any, Any]) -> list[float]:
    """Return the mean of the gains [seeds, prompts], followed by the bounds of its 95% confidence interval.

    The interval comes from a bootstrap that resamples both the seeds and the prompts.
    """
    rng = np.random.default_rng(0)
    means = [gains[np.ix_(*(rng.integers(n, size=n) for n in gains.shape))].mean() for _ in range(5000)]
    return [round(float(one), 3) for one in (gains.mean(), *np.quantile(means, [0.025, 0.975]))]


if __name__ == "__main__":
    main()
