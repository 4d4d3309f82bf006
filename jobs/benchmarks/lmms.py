"""Evaluate a stage with lmms-eval, which queries a local server that this job runs.

This is the job `evaluation/<stage>/<benchmark>` for benchmarks of kind `lmms_eval`. Each task is a work unit.
The model's answers are also stored one by one, so that none is generated twice.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import math
import os
import re
import socket
import subprocess
import threading
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import fmean, pvariance
from typing import Any

import uvicorn
from scipy.stats import beta

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import scratch_folder
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, digest
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.web import Guard
from nextscale.jobs.benchmarks.scorers import own_environment, packages
from nextscale.jobs.benchmarks.settings import LmmsEval, LmmsSettings
from nextscale.jobs.benchmarks.summary import Score, Summary, Z, earlier_alike, publish_summary
from nextscale.jobs.common.fingerprints.baseline import dump_compactly
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.models.output_folders import OUTPUTS
from nextscale.jobs.generate.serve.api import create_api
from nextscale.jobs.generate.serve.engine import Engine
from nextscale.jobs.generate.serve.order import Accepted, Ended, Order, Picture, Text
from nextscale.model.inference.outputs import png_bytes
from nextscale.model.inference.settings import Trained

TABLE_13 = {
    "mmstar/average": "MMStar",
    "chartqa/relaxed_overall": "ChartQA",
    "ocrbench/ocrbench_accuracy": "OCRBench",
    "mmbench_en_dev_static/gpt_eval_score": "MMB",
    "mmmu_val/mmmu_acc": "MMMU",
    "textvqa_val/exact_match": "TextVQA",
}
"""The column of the paper's Table 13 for each lmms-eval metric that is a fraction of correct answers."""

_JUDGES = ("MODEL_VERSION", "IMGEDIT_MODEL_NAME", "VIESCORE_MODEL_NAME")
"""The environment variables that select the judge models of lmms-eval's tasks."""

_CLIENT = "model=nextscale,api_key=unused,num_concurrent=2,max_retries=1,httpx_trust_env=False"

_FAILED = "[LMMS_EVAL_REQUEST_FAILED"
"""The text that lmms-eval scores in place of an answer when its request has failed."""


def run(spec: JobSpec[LmmsSettings], report: Reporter) -> Manifest:
    """Run each lmms-eval task, and write its reports and a summary that compares with earlier stages.

    Raises:
        UserError: lmms-eval fails or has changed between tasks, or the server refused a question.
    """
    output, benchmark = Output(spec.output), spec.settings.benchmark
    receipts = output.receipts()
    if pending := [task for task in benchmark.tasks if task not in receipts]:
        with (
            scratch_folder() as folder,
            _serve_locally(_CachingBackend(spec, Path(folder), report)) as model,
        ):
            for task in pending:
                report.log(f"lmms-eval runs {task}")
                receipts[task] = output.finish_unit(
                    _run_task(benchmark, task, model, Path(folder, task), output)
                )
    done = [receipts[task] for task in benchmark.tasks]
    if any(one.metadata["by"] != done[0].metadata["by"] for one in done):
        raise UserError(
            "lmms-eval or a judge changed between tasks", f"{spec.output}/units", "Remove this folder"
        )
    scores = {name: Score(**score) for one in done for name, score in one.metadata["scores"].items()}
    identity = (
        as_compared(benchmark, {"python": True, "stages": True, "sampling": True}) | done[0].metadata["by"]
    )
    identity |= {"seed": spec.seed, **dump_compactly(spec.settings.drawing.sampling, exclude_none=True)}
    earlier = list(earlier_alike(spec, identity).values())
    caveats = {
        f"only {benchmark.limit} questions of each task": benchmark.limit,
        "lmms-eval scores 0 where its judge fails": benchmark.draws,
    }
    summary = Summary(
        identity=identity,
        table=13 if scores.keys() & {"MME", *TABLE_13.values()} else None,
        not_comparable=[caveat for caveat, applies in caveats.items() if applies],
        scores=scores,
        changes={
            name: _change(old, scores[name])
            for one in earlier[-1:]
            for name, old in one.scores.items()
            if name in scores
        },
    )
    files = [file for one in done for file in one.files]
    return publish_summary(spec, report, summary, files, sum((one.counts for one in done), Counts()))


def read_scores(
    results: Mapping[str, Mapping[str, Any]], samples: Sequence[Mapping[str, Any]]
) -> dict[str, Score]:
    """Extract the scores from the `results` of one lmms-eval run, with a 95% interval where possible."""
    if "mme" in results:
        return _mme(samples)
    scores = {}
    for task, found in results.items():
        numbers = {
            key: one for key, one in found.items() if isinstance(one, int | float) and math.isfinite(one)
        }
        for key in (key for key in numbers if "," in key and "_stderr" not in key):
            name, value = f"{task}/{key.removesuffix(',none')}", numbers[key]
            error = numbers.get(key.replace(",", "_stderr,"), numbers.get(key.replace(",", "_stderr_clt,")))
            if name in TABLE_13:
                scores[TABLE_13[name]] = _percent(TABLE_13[name], value, len(samples))
            else:
                scores[name] = Score(value=value) if error is None else Score.around(value, error)
    return scores


def _percent(column: str, value: float, questions: int) -> Score:
    """Convert an lmms-eval accuracy to a percentage with Jeffreys' 95% interval."""
    if column == "OCRBench":  # OCRBench divides by 1,000, however many questions were asked.
        value *= 1000 / questions
    elif column == "MMB":  # MMBench asks each question in up to four orders
        value, questions = value / 100, math.ceil(questions / 4)
    low, high = beta.ppf([0.025, 0.975], value * questions + 0.5, (1 - value) * questions + 0.5)
    return Score(value=100 * value, interval=(100 * min(low, value), 100 * max(high, value)))


def _mme(samples: Sequence[Mapping[str, Any]]) -> dict[str, Score]:
    """Compute MME's perception and total scores, which are sums of the mean points in each category.

    An image gets 50 points for each of its two questions that is answered correctly, and 100 more for both.
    """
    scores, value, variance = {}, 0.0, 0.0
    for column, metric in (("MME-P", "mme_perception_score"), ("MME", "mme_cognition_score")):
        right: dict[str, Counter[str]] = defaultdict(Counter)
        for answer in (sample[metric] for sample in samples if metric in sample):
            right[answer["category"]][answer["question_id"]] += answer["score"]
        for pictures in right.values():
            points = [50 * number + 100 * (number == 2) for number in pictures.values()]
            value, variance = value + fmean(points), variance + pvariance(points) / len(points)
        scores[column] = Score.around(value, math.sqrt(variance))
    return scores


def _change(old: Score, new: Score) -> Score:
    if not (old.interval and new.interval):
        return Score(value=new.value - old.value)
    return Score.around(
        new.value - old.value, math.hypot(old.value - old.interval[0], new.interval[1] - new.value) / Z
    )


def _run_task(benchmark: LmmsEval, task: str, model: str, folder: Path, output: Output) -> Receipt:
    options = {"model": "openai", "model_args": model, "tasks": task, "output_path": folder}
    options |= benchmark.model_dump(include={"limit", "include_path"}, exclude_none=True)
    command = [os.path.expanduser(benchmark.python), "-B", "-m", "lmms_eval", "--log_samples"]
    command += [word for name, value in options.items() for word in (f"--{name}", str(value))]
    command += ["--process_with_media"] * benchmark.draws
    by = {"lmms-eval": packages(benchmark.python).get("lmms-eval")}
    by |= {name: os.environ[name] for name in _JUDGES if name in os.environ}
    said = subprocess.run(
        command, cwd=folder.parent, env=own_environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ).stdout
    log = storage.join(output.uri, output.publish(f"lmms-eval/{task}.log", said).path)
    # Check for a report, because lmms-eval may exit with 0 after an error.
    if not (reports := list(folder.rglob("*results.json"))):
        plain = re.sub(r"\x1b\[[\d;]*m", "", said.decode(errors="replace"))
        last = (re.findall(r"\w*Error: .*", plain) or plain.strip().split("\n")[-1:])[0][:300]
        raise UserError(f"lmms-eval wrote no report for {task}: {last}", log, "This file has its full output")
    answers = [
        line
        for path in sorted(folder.rglob("*samples*.jsonl"))
        for line in path.read_text("utf-8").split("\n")
        if line
    ]
    if failed := [line[line.index(_FAILED) :][:300] for line in answers if _FAILED in line]:
        raise UserError(f"{len(failed):,} questions of {task} got no answer, the first: {failed[0]}", log)
    # These two files contain times and temporary paths, so they are not listed in the manifest.
    output.publish(f"lmms-eval/{task}.json", reports[0].read_bytes())
    output.publish(f"lmms-eval/{task}-samples.jsonl", "\n".join(answers).encode())
    scores = read_scores(json.loads(reports[0].read_bytes())["results"], [json.loads(one) for one in answers])
    counts = Counts(total=len(answers), kept=len(answers))
    return Receipt(unit=task, files=(), counts=counts, metadata={"scores": scores, "by": by})


@dataclass
class _CachingBackend:
    """The server backend that answers lmms-eval's questions with the model, and caches the answers.

    Each question is answered alone and with the recipe's seed, so the order of the questions changes nothing.
    """

    spec: JobSpec[LmmsSettings]
    folder: Path
    report: Reporter
    given: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    def __post_init__(self) -> None:
        stage, drawing = self.spec.asset.split("/")[1], self.spec.settings.drawing
        models = only_input(self.spec, f"training/{stage}"), only_input(self.spec, "tokenizer/decoder")
        trained = Trained(
            "nextscale",
            *models,
            stage,
            {stage: drawing.level},
            drawing.text_tokenizer,
            drawing.sampling,
            folders=OUTPUTS,
        )
        self._model = _InThread(Engine(trained, 1))

    def names(self) -> list[str]:
        return self._model.names()

    async def write(self, order: Order) -> None:
        turns = [
            [
                one if isinstance(one, str) else (one.size, hashlib.sha256(one.tobytes()).hexdigest())
                for one in turn
            ]
            for turn in order.turns
        ]
        name = digest([turns, order.max_text, order.stop, order.text_sampling])
        uri, draws = storage.join(self.spec.output, "answers", name), self.spec.settings.benchmark.draws
        async with self.turn:
            if not storage.exists(uri):
                # Drop `messages`, so that the benchmark's prompts reach the model unchanged.
                own = replace(order, seed=self.spec.seed, mode="picture" if draws else "text", messages=())
                accepted, coming = await own.place(self._model)
                events = [event async for event in coming]
                parts = [png_bytes(one.image, accepted.made_by) for one in events if isinstance(one, Picture)]
                storage.publish_parts(
                    uri, parts or [one.text.encode() for one in events if isinstance(one, Text)]
                )
        answer = storage.read_bytes(uri)
        if draws:  # lmms-eval's image tasks expect a file path
            storage.publish_bytes(picture := str(self.folder / f"{name}.png"), answer)
            answer = json.dumps({"text": "", "images": [picture]}).encode()
        for event in (
            Accepted("nextscale", 0, 0, [], {"model": name}),
            Text(0, answer.decode()),
            Ended(0, 0, False),
        ):
            order.tell(event)
        self.given += 1
        if self.given % 100 == 0:
            self.report.log(f"{self.given:,} questions answered")


@dataclass(frozen=True)
class _InThread:
    engine: Engine

    def names(self) -> list[str]:
        return [self.engine.trained.name]

    async def write(self, order: Order) -> None:
        await asyncio.to_thread(self.engine.write, [order])


@contextmanager
def _serve_locally(answers: _CachingBackend) -> Iterator[str]:
    """Run the API on a free local port during the block, and yield the `model_args` for lmms-eval."""
    server = uvicorn.Server(uvicorn.Config(Guard(create_api(answers)), log_config=None, access_log=False))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
        thread.start()
        try:
            yield f"{_CLIENT},base_url={address}"
        finally:
            server.should_exit = True
            thread.join()
