"""Create the backend that the recipe's section `vlm` selects: a model, or the source's own text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.vlm.question import A, Problem, Question, Reply, Vlm
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint, SourceText, TransformersModel, VlmSettings


class SourceVlm:
    """A VLM backend without a model, which replies with the source's answer stored in `Question.own`."""

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield a reply with each question's `own` answer, or with the problem `no_answer` if it has none."""
        for question in questions:
            problem: Problem | None = "no_answer" if question.own is None else None
            yield Reply(question.key, question.own, problem)


def open_vlm(settings: VlmSettings, cache: str | None, inference: Inference | None = None) -> Vlm:
    """Create the backend that answers questions, as selected by the recipe's section `vlm`.

    Args:
        settings: the section `vlm`.
        cache: the folder in which answers are cached across runs, usually a job's `spec.cache`. None disables
            caching.
        inference: the recipe's section `inference`, which sets a local model's precision.

    Raises:
        UserError: something that the section needs is missing, such as the API key's environment variable.
    """
    if isinstance(settings, SourceText):
        return SourceVlm()
    # Each backend is imported only if it is used.
    if isinstance(settings, OpenAiEndpoint):
        from nextscale.jobs.common.vlm.server import ServerVlm

        return ServerVlm(settings, cache)
    if isinstance(settings, TransformersModel):
        from nextscale.jobs.common.vlm.local_client import LocalVlm

        return LocalVlm(settings, cache, inference)
    if settings.command is not None:
        from nextscale.jobs.common.vlm.vllm_process import StartedVlm

        return StartedVlm(settings, cache)
    from nextscale.jobs.common.vlm.engine import EngineVlm, vllm_processor

    return EngineVlm(settings, cache, vllm_processor(settings))
