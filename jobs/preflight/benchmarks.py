"""Checks that benchmarks are downloaded, and that their judges, like other hosted models, still exist."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import BaseModel

from nextscale.jobs.benchmarks.downloads import require_downloaded
from nextscale.jobs.benchmarks.settings import CanvasPromptSettings, PromptSettings
from nextscale.jobs.vlm.retired_models import shutdown_of
from nextscale.jobs.vlm.settings import OpenAiEndpoint


def require_benchmarks(jobs: Mapping[str, BaseModel], runs: bool = True) -> None:
    """Raise a UserError if a job would read a benchmark that is not downloaded. A plan needs no dataset."""
    for settings in jobs.values():
        if isinstance(settings, PromptSettings | CanvasPromptSettings):
            require_downloaded(settings, with_dataset=runs)


def retired_models(jobs: Mapping[str, BaseModel]) -> list[str]:
    """A warning for each model with a shutdown date. Never an error: another host may go on serving it."""
    users = {one.model: key for key, settings in reversed(list(jobs.items())) for one in _endpoints(settings)}
    fix = "Stored answers stay valid, but another model's are not comparable; see docs/benchmarks.md"
    return [f"{key}: {said}. {fix}" for model, key in users.items() if (said := shutdown_of(model))]


def _endpoints(node: Any) -> Iterator[OpenAiEndpoint]:
    if isinstance(node, OpenAiEndpoint):
        yield node
    elif isinstance(node, BaseModel | dict):
        for child in dict(node).values():
            yield from _endpoints(child)
