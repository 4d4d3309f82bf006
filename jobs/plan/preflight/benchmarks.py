"""Check that benchmarks are downloaded, and warn about hosted models, such as judges, that are retired."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import BaseModel

from nextscale.jobs.benchmarks.downloads import require_downloaded
from nextscale.jobs.benchmarks.settings import CanvasPromptSettings, PromptSettings
from nextscale.jobs.common.vlm.retired_models import describe_shutdown
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint


def require_benchmarks(jobs: Mapping[str, BaseModel], runs: bool = True) -> None:
    """Raise a `UserError` if a job would read a benchmark that is not downloaded.

    If `runs` is false, as for a plan, the benchmark's dataset is not required.
    """
    for settings in jobs.values():
        if isinstance(settings, PromptSettings | CanvasPromptSettings):
            require_downloaded(settings, with_dataset=runs)


def retired_models(jobs: Mapping[str, BaseModel]) -> list[str]:
    """Return a warning for each hosted model that the jobs use and that has an announced shutdown date.

    This is never an error, because another provider may continue to serve the model.
    """
    users = {one.model: key for key, settings in reversed(list(jobs.items())) for one in _endpoints(settings)}
    fix = "Stored answers stay valid, but another model's are not comparable: docs/reference/benchmarks.md"
    return [f"{key}: {said}. {fix}" for model, key in users.items() if (said := describe_shutdown(model))]


def _endpoints(node: Any) -> Iterator[OpenAiEndpoint]:
    if isinstance(node, OpenAiEndpoint):
        yield node
    elif isinstance(node, BaseModel | dict):
        for child in dict(node).values():
            yield from _endpoints(child)
