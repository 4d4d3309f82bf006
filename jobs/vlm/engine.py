"""Answers from vLLM engines on the cluster's own GPUs, through `ray.data.llm`.

All questions of one call go through one Ray dataset, so that the engines, which take minutes to load, load
once per call. Scaled images wait in Ray's object store, which spills to disk.
"""

from __future__ import annotations

import importlib.util
import json
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any

import pyarrow as pa
import ray
import ray.data
from ray.data.llm import build_processor, vLLMEngineProcessorConfig

from nextscale.infra.errors import UserError
from nextscale.infra.local_ray import ensure_ray
from nextscale.jobs.media.images import DecodeError
from nextscale.jobs.vlm.answer_format import without_thoughts
from nextscale.jobs.vlm.answer_monitor import Watch
from nextscale.jobs.vlm.cache import recall, store_answer
from nextscale.jobs.vlm.client import sampling
from nextscale.jobs.vlm.invalid_answers import CUT_OFF, THINKING
from nextscale.jobs.vlm.prompts import check_prompts
from nextscale.jobs.vlm.question import A, Problem, Question, Reply
from nextscale.jobs.vlm.request import Request, prepare
from nextscale.jobs.vlm.settings import InClusterVllm
from nextscale.model.hub import is_hub_name, split_name

Row = dict[str, Any]
Map = Callable[[Row], Row]
Build = Callable[[Map, Map], Any]
"""Builds a `ray.data.llm` processor from two functions: to the engine's input, and from its output."""

_MAX_IMAGES = 8
"""Limit on the pictures of one question."""

_ERROR = "__inference_error__"


def vllm_processor(settings: InClusterVllm) -> Build:
    """Return a function that builds the processor of vLLM engines.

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
    """The configuration with which `ray.data.llm` runs vLLM."""
    model, revision = settings.model, None
    if is_hub_name(model):  # each node downloads for itself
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
        # The engine takes and returns text: only its own tokenizer counts the tokens of pictures.
        prepare_multimodal_stage={"enabled": True, "chat_template_content_format": "openai"},
        tokenize_stage=False,
        detokenize_stage=False,
        should_continue_on_error=True,
    )


def to_engine(row: Row, settings: InClusterVllm) -> Row:
    """Convert a row to the engine's input: messages, and sampling parameters with its schema, if any."""
    params = {"max_tokens": settings.max_tokens, **sampling(settings.temperature, 0)}
    if row["schema"] != "{}":  # as text: in a table, every schema would get the keys of all others
        params["structured_outputs"] = {"json": row["schema"]}
    return {"messages": json.loads(row["messages"]), "sampling_params": params}


def from_engine(row: Row) -> Row:
    """Convert the engine's output to a row with the answer and its tokens."""
    return {
        "index": row["index"],
        "text": row["generated_text"],
        "prompt_tokens": row["num_input_tokens"],
        "completion_tokens": row["num_generated_tokens"],
    }


class EngineVlm:
    """Asks the engines of a processor, and stores their answers in the folder `cache` if there is one."""

    def __init__(self, settings: InClusterVllm, cache: str | None, build: Build) -> None:
        check_prompts(settings.prompts)
        self._settings = settings
        self._cache = cache
        self._build = build
        self._watch = Watch(settings)

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Answer questions in order. All are read before the first is answered."""
        ensure_ray()
        ready: dict[int, Reply[A]] = {}
        asked: dict[int, Request[A]] = {}
        questions = list(questions)
        rows = self._rows(questions, ready, asked)
        blocks = []
        while block := list(islice(rows, self._settings.batch_size)):
            blocks.append(ray.put(pa.Table.from_pylist(block)))
        answers = self._run(blocks, asked) if blocks else iter(())
        for index, question in enumerate(questions):
            while index not in ready:
                arrived, reply = next(answers)
                ready[arrived] = reply
            yield ready[index]
            self._watch.see(question, ready.pop(index))

    def _rows(
        self, questions: Iterable[Question[A]], ready: dict[int, Reply[A]], asked: dict[int, Request[A]]
    ) -> Iterator[Row]:
        """The rows of the questions to ask; replies to the others are put into `ready`."""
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

    def _run(self, blocks: list[Any], asked: dict[int, Request[A]]) -> Iterator[tuple[int, Reply[A]]]:
        """Replies with their indices, as they arrive."""
        ray.data.DataContext.get_current().enable_progress_bars = False
        processor = self._build(partial(to_engine, settings=self._settings), from_engine)
        # Every step runs while all cores are taken: units that ask hold one each, and would wait forever.
        stages = [processor.get_stage_by_name(name) for name in processor.list_stage_names()]
        steps = [stage.map_batches_kwargs for stage in stages]
        for options in (processor.preprocess_map_kwargs, processor.postprocess_map_kwargs, *steps):
            options["num_cpus"] = 0
        for row in processor(ray.data.from_arrow_refs(blocks)).iter_rows():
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
