"""Query detectors, VQA models and judges through one interface: a question about images, answered in text.

Every answer is stored as it arrives, even a useless one, so that no question is asked twice. The version of
the scorer that gave the first answer is stored too. Any other version is refused, both in this run and for
later stages.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from typing import Any

from PIL import Image
from pydantic import ValidationError

from nextscale.infra.config.section import Section
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.files.full_disk import scratch_folder
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.plugins.host import Host, PluginError
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.processes import Child
from nextscale.jobs.benchmarks.settings import (
    Judge,
    Official,
    PluginScorer,
    ScorerSettings,
    Verifier,
    _AnyKind,
)
from nextscale.jobs.benchmarks.suite import Question, load_suite
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.runtime.ahead import Load, ahead
from nextscale.jobs.common.vlm import question as vlm
from nextscale.jobs.common.vlm.answer_format import without_thoughts
from nextscale.jobs.common.vlm.answer_monitor import AnswerMonitor
from nextscale.jobs.common.vlm.client import Client
from nextscale.jobs.common.vlm.invalid_answers import ECHO, EMPTY, is_copied
from nextscale.jobs.common.vlm.request import Message, Request
from nextscale.jobs.common.vlm.server import read_key
from nextscale.jobs.common.vlm.settings import SPEED_ONLY
from nextscale.jobs.reinforce.judge_plugin import score_with_plugin
from nextscale.jobs.reinforce.settings import ObjectsReward
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.verify import judge
from nextscale.model.exports.folders import content_of
from nextscale.model.images.encoding import message_part

SCRIPTS = {"geneval": "evaluation/evaluate_images.py", "dpg": "dpg_bench/compute_dpg_bench.py"}

_LIST_PACKAGES = """import importlib.metadata, json
found = importlib.metadata.distributions()
print(json.dumps({str(one.metadata["Name"]).lower().replace("_", "-"): one.version for one in found}))
"""

_FORMAT = 1
"""The format version of a stored answer. It is not written while it is 1."""

_SHORTEST_ECHO = 400
"""The length in characters above which an answer that copies the rubric is rejected as an echo.

Shorter copies are accepted, because a rubric may list the answers that it allows.
"""

_NOT_IN_IDENTITY = {*SPEED_ONLY, "round", "attempts", "python"}


@dataclass(frozen=True)
class Query:
    """A question to a scorer about stored images: any input images, followed by the generated image."""

    key: str
    question: Question
    kind: _AnyKind = "scenes"
    pictures: Sequence[tuple[str, str]] = ()
    """The URI and the SHA-256 of each image."""

    def images(self) -> list[Image.Image]:
        """Load the images, and prepare them for the scorer as the benchmark's protocol specifies."""
        suite = load_suite(self.kind).of(self.question)
        shown = suite.shown([decode(storage.read_bytes(uri)) for uri, _ in self.pictures])
        return shown if self.question.with_inputs else shown[-1:]


class Answer(Section):
    """A scorer's answer as text, or the reason why it gave no answer."""

    text: str = ""
    problem: str | None = None


Keep = Callable[[Query, Answer, str], None]
"""A callback that stores a query's answer. It also takes the scorer's version, if that is known."""


def identity(scorer: ScorerSettings | PluginScorer) -> dict[str, Any]:
    """Return the scorer's settings that affect its answers, leaving out those that only affect speed."""
    return as_compared(scorer, dict.fromkeys(_NOT_IN_IDENTITY, True))


def ask_once(
    queries: Sequence[Query], scorer: ScorerSettings | PluginScorer, spec: JobSpec[Any], report: Reporter
) -> tuple[list[Answer], str]:
    """Return the answer to each query, and the scorer's version. Only uncached queries reach the scorer.

    Raises:
        UserError: the scorer cannot be started, has changed, or has failed to answer too many queries.
    """
    script, official = "", None
    # The version includes the installed packages, because a broken environment gives wrong answers without an
    # error.
    if isinstance(scorer, Official):
        script = str(Path(spec.settings.repository or "", SCRIPTS.get(queries[0].kind, "")).expanduser())
        official = f"official {content_of(script)}, packages {digest(packages(scorer.python))[:8]}"
    name = digest([identity(scorer), official])[:16]
    store = _Store(storage.join(spec.cache or spec.output, "scorers", name), len(queries), report)
    if pending := [query for query in queries if not store.recall(query)]:
        if isinstance(scorer, Judge):
            asyncio.run(_ask_judge(scorer, pending, store.keep))
        elif isinstance(scorer, Official):
            _ask_official(scorer, script, str(official), pending, store.keep)
        elif isinstance(scorer, PluginScorer):
            _ask_plugin(scorer, queries, pending, store.keep)
        else:
            _ask_detector(scorer, spec, queries, pending, store.keep)
    answers = [store.answers[store.uri(query)] for query in queries]
    lost = sum(answer.problem is not None for answer in answers)
    if isinstance(scorer, Judge) and len(answers) - lost < scorer.min_answered * len(answers):
        fix = "Run again to retry only these, or lower `min_answered`"
        why = ", ".join(sorted({answer.problem for answer in answers if answer.problem}))
        raise UserError(
            f"{lost:,} of {len(answers):,} questions were not answered ({why})", scorer.base_url, fix
        )
    if isinstance(scorer, PluginScorer) and lost:
        first = next(answer.problem for answer in answers if answer.problem)
        if lost == len(answers):
            raise UserError(f"no image has a score ({first})", scorer.target, "Fix the plug-in")
        report.log(f"{lost:,} of {len(answers):,} images have no score, the first because of {first}")
    return answers, store.version or "unknown"


@dataclass
class _Store:
    """The persistent cache of one scorer's answers, with one file per answer."""

    folder: str
    total: int
    report: Reporter
    answers: dict[str, Answer] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._pin = storage.join(self.folder, "version")
        self._stored = {file.uri for file in storage.list_files(self.folder)}
        self.version = storage.read_bytes(self._pin).decode() if self._pin in self._stored else ""

    def uri(self, query: Query) -> str:
        name = digest([query.key, query.question.model_dump(), [sha256 for _, sha256 in query.pictures]])
        return storage.join(self.folder, name[:2], f"{name}.json")

    def recall(self, query: Query) -> bool:
        if (uri := self.uri(query)) in self._stored:
            stored = read_entry(uri, or_plain_json=True) or b""
            data = require_json_format(stored, _FORMAT, "the cached answer", uri)
            with suppress(ValidationError):
                self.answers[uri] = Answer.model_validate_json(data)
        return uri in self.answers

    def keep(self, query: Query, answer: Answer, version: str) -> None:
        if version and not self.version:
            storage.publish_bytes(self._pin, version.encode())
            self.version = version
        if version and version != self.version:
            what = (
                f"the model has changed from {self.version} to {version}, and their answers cannot be mixed"
            )
            raise UserError(what, self.folder, "Restore the first model, or pin an exact version in `model`")
        # Failures are not cached, because another server of the same model may answer.
        if answer.problem is None:
            write_entry(self.uri(query), answer.model_dump_json().encode())
        self.answers[self.uri(query)] = answer
        self.report.progress(len(self.answers), self.total, "answers")


def _ask_detector(
    settings: Verifier | ObjectsReward,
    spec: JobSpec[Any],
    queries: Sequence[Query],
    pending: Sequence[Query],
    keep: Keep,
) -> None:
    """Answer GenEval-style queries with an object detector, or with the verifier of synthetic scenes.

    The batches are the same after a restart, because an image's rounding may depend on the rest of its batch.
    """
    detector, version, size = None, "verifier", 1
    if isinstance(settings, ObjectsReward):
        from nextscale.jobs.common.runtime.batch_runner import Runner
        from nextscale.jobs.reinforce.detector import Detector  # Imported here because it loads torch.

        detector = Detector(settings, "scorer", Runner.of(spec))
        version, size = f"detector {content_of(settings.detector)}", detector.batch_size
    truths = {query.key: Truth.model_validate_json(query.question.text, extra="ignore") for query in queries}
    unknown = {key for key, truth in truths.items() if detector and not detector.knows(truth)}
    for query in pending:
        if query.key in unknown:
            keep(query, Answer(problem="unknown_to_detector"), version)
    known, unanswered = [query for query in queries if query.key not in unknown], {one.key for one in pending}
    batches = [known[start : start + size] for start in range(0, len(known), size)]
    batches = [batch for batch in batches if any(query.key in unanswered for query in batch)]
    decoded = ahead(batches, lambda batch: [one.images()[-1] for one in batch], lambda _: Load(1, 0), 2, 2)
    for batch, images in zip(batches, decoded, strict=True):
        own = [truths[query.key] for query in batch]
        found = detector.find_each(images, own) if detector else map(find_shapes, images)
        for query, truth, objects in zip(batch, own, found, strict=True):
            missed = [f"expected {clause.text}" for clause in judge(objects, truth) if not clause.passed]
            keep(
                query, Answer(text=json.dumps({"correct": not missed, "reason": "; ".join(missed)})), version
            )


def _ask_plugin(scorer: PluginScorer, queries: Sequence[Query], pending: Sequence[Query], keep: Keep) -> None:
    """Answer the queries with a user's scoring plug-in.

    Each call gets all images of a prompt, even after a restart, because a score may depend on the other
    images.
    """
    unanswered, (low, high) = {query.key for query in pending}, scorer.bounds
    with Host(scorer) as host:
        for _, same in groupby(queries, lambda query: query.key.partition("/")[0]):
            batch = list(same)
            if unanswered.isdisjoint(query.key for query in batch):
                continue
            shown, question = [query.images() for query in batch], batch[0].question
            values = score_with_plugin(
                host, [one[-1] for one in shown], question.text, question.facts, shown[0][:-1]
            )
            for query, value in zip(batch, values, strict=True):
                if isinstance(value, PluginError):
                    answer = Answer(problem=value.detail)
                elif low <= value <= high:
                    answer = Answer(text=repr(value))
                else:
                    answer = Answer(problem=f"{scorer.target}: returned {value:g}, outside its `bounds`")
                keep(query, answer, scorer.identity)


def own_environment() -> dict[str, str]:
    """Return the environment variables for another Python interpreter, which must not find our packages."""
    # A training leaves LOCAL_RANK set, which would make Accelerate wait for other workers.
    ours = ("PYTHONPATH", "PYTHONHOME", "VIRTUAL_ENV", "LOCAL_RANK")
    return {name: value for name, value in os.environ.items() if name not in ours}


def packages(python: str) -> dict[str, str]:
    """Return the versions of the packages that another Python interpreter has installed, by name.

    Raises:
        UserError: the interpreter cannot be run.
    """
    command = [os.path.expanduser(python), "-c", _LIST_PACKAGES]
    try:
        return dict(json.loads(subprocess.check_output(command, cwd="/", env=own_environment())))
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        raise UserError("is not Python 3.8 or later", python, "Correct `python` in the recipe") from error


def _ask_official(
    settings: Official, script: str, version: str, queries: Sequence[Query], keep: Keep
) -> None:
    python = os.path.expanduser(settings.python)
    command = [
        python,
        "-B",
        str(Path(__file__).with_name("official.py")),
        queries[0].kind,
        script,
        settings.weights or ".",
    ]
    child = Child(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=own_environment())
    process = child.process
    with scratch_folder() as folder, closing(child):
        assert process.stdin
        assert process.stdout
        picture, written = Path(folder, "0000.png"), None
        for query in queries:
            if query.pictures != written:
                picture.write_bytes(storage.read_bytes((written := query.pictures)[-1][0]))
            with suppress(BrokenPipeError):
                process.stdin.write(f"{json.dumps([str(picture), query.question.text])}\n".encode())
            if not (line := process.stdout.readline()):
                what = f"ended ({child.how_ended()}){child.last_words()}"
                raise UserError(what, script, f"Check that it runs with {python}; finished answers are kept")
            keep(query, Answer(text=json.loads(line)), version)


@dataclass(frozen=True)
class _OfficialRequest(Request[Answer]):
    """A request to a judge in the form that the official scripts use: rubric, then images, and no schema."""

    query: Query

    def messages(self, max_side: int) -> list[Message]:
        parts: list[Message] = [{"type": "text", "text": self.text}]
        kind = load_suite(self.query.kind).of(self.query.question).sent_as
        for picture in self.query.images():
            picture.thumbnail((max_side, max_side))
            parts.append(message_part(picture, kind))
        system = self.query.question.system
        return [
            *([{"role": "system", "content": system}] if system else []),
            {"role": "user", "content": parts},
        ]

    def parse(self, text: str) -> Answer | None:
        said = without_thoughts(text)
        # A judge may copy the rubric's format, but not the rubric itself. A rewriter, which gets no images,
        # may return a prompt unchanged.
        is_echo = self.query.pictures and len(said) > _SHORTEST_ECHO and is_copied(said, self.text, 0.95)
        return Answer(text=said) if said and not is_echo else None

    def explain(self, text: str) -> tuple[vlm.Problem, str]:
        return "malformed", ECHO if without_thoughts(text) else EMPTY


async def _ask_judge(settings: Judge, queries: Sequence[Query], keep: Keep) -> None:
    client, left = Client(settings, read_key(settings, "benchmarks")), iter(queries)
    share = max(settings.max_malformed, 1 - settings.min_answered)
    watch = AnswerMonitor(settings.model_copy(update={"max_malformed": share}), "scorer")

    async def ask_in_turn() -> None:
        for query in left:
            reply = await client.ask(
                _OfficialRequest(vlm.Question(query.key, "", Answer), query.question.text, {}, "", query)
            )
            keep(query, reply.answer or Answer(problem=reply.problem), reply.model)
            watch.count(reply)

    try:
        await asyncio.gather(*(ask_in_turn() for _ in range(settings.concurrency)))
    finally:
        await client.close()
