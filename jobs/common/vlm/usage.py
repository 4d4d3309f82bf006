"""Count a model's answers, failures and tokens, and compute their cost."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from pydantic import BaseModel, ConfigDict

from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.question import Reply
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint, VlmSettings


class Usage(BaseModel):
    """The totals of a set of VLM replies: counts by outcome, tokens and cost.

    `asked` is the sum of `answered` and the four problems. Tokens and cost cover all requests, including
    failed ones and the original requests behind cached answers. A run that was killed and resumed therefore
    reports the same totals.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    asked: int = 0
    answered: int = 0
    refused: int = 0
    malformed: int = 0
    unreachable: int = 0
    no_answer: int = 0
    prompt_tokens: int = 0
    completion_tokens: int = 0
    cost: float = 0.0
    """The total cost of the tokens, in the currency of the recipe's prices."""

    def __add__(self, other: Usage) -> Usage:
        ours, theirs = self.model_dump(), other.model_dump()
        return Usage(**{name: ours[name] + theirs[name] for name in ours})


def usage(replies: Iterable[Reply[Any]], settings: VlmSettings | None = None) -> dict[str, Any]:
    """Total the outcomes, tokens and cost of VLM replies, as a dict for a receipt or a manifest's metadata.

    The prices come from `settings`. Use `merge_usage` to add up the totals of several work units.
    """
    counts: Counter[str] = Counter()
    for reply in replies:
        counts[reply.problem or "answered"] += 1
        counts["asked"] += 1
        counts["prompt_tokens"] += reply.prompt_tokens
        counts["completion_tokens"] += reply.completion_tokens
    cost = 0.0
    if isinstance(settings, OpenAiEndpoint):
        of_prompts = counts["prompt_tokens"] * settings.input_price
        cost = (of_prompts + counts["completion_tokens"] * settings.output_price) / 1_000_000
    return Usage(**counts, cost=cost).model_dump()


def merge_usage(parts: Iterable[dict[str, Any]]) -> dict[str, Any]:
    """Add up several VLM usage dicts, such as those in the receipts of a stage's work units."""
    return sum((Usage.model_validate(part) for part in parts), Usage()).model_dump()


def check_reached(replies: Sequence[Reply[Any]], settings: VlmSettings) -> None:
    """Check that a work unit's questions reached the model, before the unit is marked as finished.

    Raises:
        UserError: no question was answered, because the model could not be reached.
    """
    lost = sum(reply.problem == "unreachable" for reply in replies)
    if lost and all(reply.problem in ("unreachable", "no_answer") for reply in replies):
        where = settings.base_url if isinstance(settings, OpenAiEndpoint) else "vlm"
        fix = "Check the server, then run again: finished answers are kept"
        problem = f"none of {len(replies)} questions was answered; {lost} did not reach the model"
        raise UserError(problem, where, fix)
