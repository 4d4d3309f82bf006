"""Handle the request parameters of OpenAI and other servers for which our models have no setting.

No such parameter is ignored silently. A value that describes what the server does anyway is accepted. Any
other value is ignored with a note in the response if the answer is still useful, and is refused otherwise.
Unknown parameters also get a note, but are not refused.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any

from nextscale.infra.errors import UserError

OPENAI_MODEL = re.compile(r"(openai/)?(dall-e|gpt-|chatgpt-|o\d)[\w.-]*")
"""A pattern for OpenAI's model names, which clients send by default or offer as their only choices."""


@dataclass(frozen=True)
class ParameterRule:
    """The rule for handling a parameter of another server's API that our models do not support."""

    met: tuple[Any, ...] = ()
    """The values of the parameter that describe what the server does anyway, and are accepted silently."""
    mapped: str | None = None
    """The note to put in the response when the parameter is ignored because its value is not in `met`.

    If it is None, a request with such a value is refused instead.
    """


_IGNORED = "is not supported, and was ignored"
_MAX_UNKNOWN_LISTED = 16
"""The maximum number of unknown parameters that a response lists."""

_NOT_KEPT = ParameterRule((False, {}, ""), "requests are not stored")
_NO_CACHE = ParameterRule((), "prompts are not cached")
_NO_TOOLS = ParameterRule(([],), "the model calls no tools, and answered without them")

_COMMON_RULES = {
    **dict.fromkeys(("user", "safety_identifier", "metadata", "store"), _NOT_KEPT),
    "service_tier": ParameterRule(("auto", "default"), "all requests wait in one queue"),
}

IMAGE_PARAMETER_RULES = _COMMON_RULES | {
    "quality": ParameterRule(("auto", "standard"), "the model's only quality was used"),
    "style": ParameterRule((), "the model's only style was used"),
    "input_fidelity": ParameterRule((), "input images were read at the model's only resolution"),
    "moderation": ParameterRule(("auto", "low"), _IGNORED),
    "background": ParameterRule(("auto", "opaque")),
}

CHAT_PARAMETER_RULES = _COMMON_RULES | {
    **dict.fromkeys(("tools", "functions"), _NO_TOOLS),
    **dict.fromkeys(("tool_choice", "function_call"), ParameterRule(("auto", "none"))),
    "parallel_tool_calls": ParameterRule((True, False)),
    **dict.fromkeys(("prompt_cache_key", "prompt_cache_options", "prompt_cache_retention"), _NO_CACHE),
    "prediction": ParameterRule((), "the answer was generated in full"),
    "verbosity": ParameterRule(("medium",), "the model's only verbosity was used"),
    **dict.fromkeys(
        ("frequency_penalty", "presence_penalty", "min_p", "top_logprobs"), ParameterRule((0,), _IGNORED)
    ),
    **dict.fromkeys(("repetition_penalty", "repeat_penalty"), ParameterRule((1,), _IGNORED)),
    "logit_bias": ParameterRule(({},), _IGNORED),
    "audio": ParameterRule(({},)),
    "logprobs": ParameterRule((False,)),
}


def mapped(given: Mapping[str, Any], known: Mapping[str, ParameterRule], own: Collection[str]) -> list[str]:
    """Return a note for each unknown or unsupported parameter that the server ignores.

    Args:
        given: the request's extra parameters, which are not among the body's fields.
        known: the rule for each known parameter of other servers.
        own: the names of the body's fields, which are suggested for misspelt parameters.

    Raises:
        UserError: a parameter asks for something that the model cannot do.
    """
    lines = []
    for name in [name[:60] for name in given if name not in known][:_MAX_UNKNOWN_LISTED]:
        close = get_close_matches(name, own, 1, 0.8)
        lines.append(f"{name}: {_IGNORED}" + (f"; did you mean {close[0]}?" if close else ""))
    for name, value in given.items():
        if (rule := known.get(name)) is None or value in rule.met:
            continue
        if rule.mapped is None:
            choices = " or ".join(map(str, rule.met))
            raise UserError(f"{value!r:.60} is not supported", name, f"Leave it out, or use {choices}")
        lines.append(f"{name}: {rule.mapped}")
    return lines
