"""Open what the recipe's section `vlm` names: a model, or the source's own text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from nextscale.jobs.vlm.question import A, Problem, Question, Reply, Vlm
from nextscale.jobs.vlm.settings import OpenAiEndpoint, SourceText, TransformersModel, VlmSettings


class SourceVlm:
    """Returns the `own` answer that each question carries."""

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield the `own` answer of every question, or `no_answer` if it has none."""
        for question in questions:
            problem: Problem | None = "no_answer" if question.own is None else None
            yield Reply(question.key, question.own, problem)


def open_vlm(settings: VlmSettings, cache: str | None) -> Vlm:
    """Open what answers questions according to the recipe's section `vlm`.

    Args:
        settings: the section.
        cache: folder that keeps answers for other runs, `spec.cache` of a job; None stores none.

    Raises:
        UserError: something that the section needs is missing, such as the key's environment variable.
    """
    if isinstance(settings, SourceText):
        return SourceVlm()
    # Modules that ask a model are imported only if one is asked.
    if isinstance(settings, OpenAiEndpoint):
        from nextscale.jobs.vlm.server import ServerVlm

        return ServerVlm(settings, cache)
    if isinstance(settings, TransformersModel):
        from nextscale.jobs.vlm.local_client import LocalVlm

        return LocalVlm(settings, cache)
    if settings.command is not None:
        from nextscale.jobs.vlm.vllm_process import StartedVlm

        return StartedVlm(settings, cache)
    from nextscale.jobs.vlm.engine import EngineVlm, vllm_processor

    return EngineVlm(settings, cache, vllm_processor(settings))
