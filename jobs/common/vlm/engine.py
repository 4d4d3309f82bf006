"""Answer questions with vLLM engines on the cluster's own GPUs, through `ray.data.llm`.

Each worker loads one engine on its own GPU, which takes minutes, and keeps the engine for all of its units.
"""

from __future__ import annotations

import importlib.util
import json
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property, partial
from itertools import chain
from typing import Any

from ray.data.llm import build_processor, vLLMEngineProcessorConfig

from nextscale.infra.errors import UserError
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.system.telemetry import list_opt_outs
from nextscale.jobs.common.media.images import DecodeError
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.vlm.answer_format import without_thoughts
from nextscale.jobs.common.vlm.answer_monitor import AnswerMonitor
from nextscale.jobs.common.vlm.cache import recall, store_answer
from nextscale.jobs.common.vlm.client import sampling
from nextscale.jobs.common.vlm.invalid_answers import CUT_OFF, THINKING
from nextscale.jobs.common.vlm.loaded_processor import LoadedProcessor
from nextscale.jobs.common.vlm.prompts import check_prompts
from nextscale.jobs.common.vlm.question import A, Problem, Question, Reply
from nextscale.jobs.common.vlm.request import Request, prepare
from nextscale.jobs.common.vlm.settings import InClusterVllm
from nextscale.model.hub import is_hub_name, split_name

Row = dict[str, Any]
Map = Callable[[Row], Row]
Build = Callable[[Map, Map], Any]
"""A function that builds a `ray.data.llm` processor from a preprocessing and a postprocessing function."""

_MAX_IMAGES = 8
"""The maximum number of images in one question."""

_ERROR = "__inference_error__"


def vllm_processor(settings: InClusterVllm) -> Build:
    """Return a function that builds a `ray.data.llm` processor for vLLM with these settings.

    Raises:
        UserError: vLLM is not installed.
    """
    if importlib.util.find_spec("vllm") is None:
        fix = (
            "Install it in an environment of its own and set vlm.command to `<environment>/bin/vllm serve`, "
            "or use `kind: transformers`, or `kind: openai` with a server"
        )
        raise UserError("vLLM is not installed", "vlm.kind", fix)
    return partial(build_processor, engine_config(settings))


def engine_config(settings: InClusterVllm) -> vLLMEngineProcessorConfig:
    """Build the configuration with which `ray.data.llm` runs vLLM."""
    model, revision = settings.model, None
    if is_hub_name(model):  # Each node downloads the model itself.
        model, _, revision = split_name(model)
    return vLLMEngineProcessorConfig(
        model_source=model,
        engine_kwargs={
            **({"revision": revision, "tokenizer_revision": revision} if revision else {}),
            "max_model_len": settings.max_model_len,
            "limit_mm_per_prompt": {"image": _MAX_IMAGES},
        },
        concurrency=(1, settings.engines),
        batch_size=settings.batch_size,
        runtime_env={"env_vars": list_opt_outs()},
        # The engine takes and returns text, because only its own tokenizer counts image tokens.
        prepare_multimodal_stage={"enabled": True, "chat_template_content_format": "openai"},
        tokenize_stage=False,
        detokenize_stage=False,
        should_continue_on_error=True,
    )


def to_engine(row: Row, settings: InClusterVllm) -> Row:
    """Convert a dataset row to vLLM's input: the messages, and sampling parameters with any JSON schema."""
    params = {"max_tokens": settings.max_tokens, **sampling(settings.temperature, 0)}
    # Schemas are stored as text, because in an Arrow table each would get the keys of all others.
    if row["schema"] != "{}":
        params["structured_outputs"] = {"json": row["schema"]}
    return {"messages": json.loads(row["messages"]), "sampling_params": params}


def from_engine(row: Row) -> Row:
    """Convert vLLM's output row to a row with the question's index, the generated text and token counts."""
    return {
        "index": row["index"],
        "text": row["generated_text"],
        "prompt_tokens": row["num_input_tokens"],
        "completion_tokens": row["num_generated_tokens"],
    }


class EngineVlm:
    """A VLM backend that runs vLLM through `ray.data.llm`, and caches answers in the folder `cache`."""

    def __init__(self, settings: InClusterVllm, cache: str | None, build: Build) -> None:
        check_prompts(settings.prompts)
        self._settings = settings
        self._cache = cache
        self._build = build
        self._watch = AnswerMonitor(settings)

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield a reply to each question, in order. All questions are read before the first is answered."""
        ready: dict[int, Reply[A]] = {}
        asked: dict[int, Request[A]] = {}
        questions = list(questions)
        rows = self._rows(questions, ready, asked)
        first = next(rows, None)
        answers = self._run(chain([first], rows), asked) if first else iter(())
        for index, question in enumerate(questions):
            # Asking for an answer also advances `rows`, which may put this question's reply into `ready`.
            while index not in ready and (answer := next(answers, None)):
                ready[answer[0]] = answer[1]
            yield ready[index]
            self._watch.see(question, ready.pop(index))

    def _rows(
        self, questions: Iterable[Question[A]], ready: dict[int, Reply[A]], asked: dict[int, Request[A]]
    ) -> Iterator[Row]:
        """Yield a dataset row for each question that must be sent to vLLM, and add its request to `asked`.

        Questions that are cached or have an undecodable image get their reply in `ready` instead.
        """
        for index, question in enumerate(questions):
            request = prepare(question, self._settings)
            stored = recall(self._cache, request)
            if stored is not None:
                ready[index] = stored
                continue
            try:
                messages = json.dumps(request.messages(self._settings.max_side))
            except DecodeError:
                ready[index] = Reply(question.key, None, "no_answer")
                continue
            asked[index] = request
            yield {"index": index, "messages": messages, "schema": json.dumps(request.schema)}

    @cached_property
    def _processor(self) -> LoadedProcessor:
        """The engine with its preprocessing, which is loaded when the first uncached question is asked."""

        def load() -> LoadedProcessor:
            ensure_ray()
            return LoadedProcessor(self._build(partial(to_engine, settings=self._settings), from_engine))

        return keep_loaded(self._settings.model_dump_json(), load)

    def _run(self, rows: Iterator[Row], asked: dict[int, Request[A]]) -> Iterator[tuple[int, Reply[A]]]:
        """Run vLLM on the rows, and yield (question index, reply) pairs."""
        for row in self._processor.process(rows):
            index = int(row["index"])
            request = asked.pop(index)
            if row.get(_ERROR):
                yield index, Reply(request.question.key, None, "unreachable", attempts=1)
                continue
            reply = _reply(request, row, self._settings.max_tokens)
            store_answer(self._cache, request.name, reply)
            yield index, reply


def _reply(request: Request[A], row: Row, max_tokens: int) -> Reply[A]:
    text, written = row["text"], int(row["completion_tokens"])
    problem: Problem | None
    if written >= max_tokens:
        answer, problem, detail = None, "malformed", CUT_OFF if without_thoughts(text) else THINKING
    else:
        answer = request.parse(text)
        problem, detail = (None, "") if answer is not None else request.explain(text)
    return Reply(
        key=request.question.key,
        answer=answer,
        problem=problem,
        attempts=1,
        prompt_tokens=int(row["prompt_tokens"]),
        completion_tokens=written,
        detail=detail,
        raw=(text,),
    )
