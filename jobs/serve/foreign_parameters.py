"""Parameters of OpenAI's and other servers for which our models have no setting.

None passes in silence. A value that describes what happens anyway is accepted. Another is mapped if the
answer is still of use, and the reply says so; otherwise it is refused. Unknown parameters are named in the
reply too, but not refused: clients of release 0.1.1 could send any.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Any

from nextscale.infra.errors import UserError

OPENAI_MODEL = re.compile(r"(openai/)?(dall-e|gpt-|chatgpt-|o\d)[\w.-]*")
"""Names that clients send by default, or offer as their only choices."""


@dataclass(frozen=True)
class Foreign:
    """How such a parameter is treated."""

    met: tuple[Any, ...] = ()
    """The values that are met anyway."""
    mapped: str | None = None
    """What the reply says about other values; None refuses them."""


_IGNORED = "is not supported, and was ignored"
_MOST_UNKNOWN = 16
"""Of those that a reply names."""

_NOT_KEPT = Foreign((False, {}, ""), "requests are not stored")
_NO_CACHE = Foreign((), "prompts are not cached")
_NO_TOOLS = Foreign(([],), "the model calls no tools, and answered without them")

_ANYWHERE = {
    **dict.fromkeys(("user", "safety_identifier", "metadata", "store"), _NOT_KEPT),
    "service_tier": Foreign(("auto", "default"), "all requests wait in one queue"),
}

OF_IMAGES = _ANYWHERE | {
    "quality": Foreign(("auto", "standard"), "the model's only quality was used"),
    "style": Foreign((), "the model's only style was used"),
    "input_fidelity": Foreign((), "input images were read at the model's only resolution"),
    "moderation": Foreign(("auto", "low"), _IGNORED),
    "background": Foreign(("auto", "opaque")),
}

OF_CHATS = _ANYWHERE | {
    **dict.fromkeys(("tools", "functions"), _NO_TOOLS),
    **dict.fromkeys(("tool_choice", "function_call"), Foreign(("auto", "none"))),
    "parallel_tool_calls": Foreign((True, False)),
    **dict.fromkeys(("prompt_cache_key", "prompt_cache_options", "prompt_cache_retention"), _NO_CACHE),
    "prediction": Foreign((), "the answer was generated in full"),
    "reasoning_effort": Foreign(("none",), "the model answered without reasoning first"),
    "verbosity": Foreign(("medium",), "the model's only verbosity was used"),
    **dict.fromkeys(
        ("frequency_penalty", "presence_penalty", "min_p", "top_logprobs"), Foreign((0,), _IGNORED)
    ),
    **dict.fromkeys(("repetition_penalty", "repeat_penalty"), Foreign((1,), _IGNORED)),
    "logit_bias": Foreign(({},), _IGNORED),
    "audio": Foreign(({},)),
    "logprobs": Foreign((False,)),
}


def mapped(given: Mapping[str, Any], known: Mapping[str, Foreign], own: Collection[str]) -> list[str]:
    """A line for each parameter that is mapped.

    Args:
        given: the parameters of a request that are not among its `own`, which the model applies.

    Raises:
        UserError: one asks for what the model cannot do.
    """
    lines = []
    for name in [name[:60] for name in given if name not in known][:_MOST_UNKNOWN]:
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
