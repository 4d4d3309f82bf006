"""Load and fill the VLM prompt templates.

Each template is a file `<name>.md` in this folder, with `{placeholders}` for a question's values. A template
says only what to answer: the instruction about the answer's format is appended when it is sent.
`short_prompts.py` has one-sentence versions for small models, and a recipe can replace any template through
`vlm.prompts`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from importlib.resources import files

from nextscale.infra.errors import UserError

_PLACEHOLDER = re.compile(r"\{([a-z_]+)\}")


def prompt_names() -> list[str]:
    """Return the sorted names of all built-in prompt templates."""
    found = (entry.name for entry in files(__name__).iterdir())
    return sorted(name.removesuffix(".md") for name in found if name.endswith(".md"))


def template(name: str, own: Mapping[str, str]) -> str:
    """Return the named prompt template, from the overrides in `own` or else from its built-in file.

    Raises:
        UserError: there is no such prompt.
    """
    if name in own:
        return own[name]
    if name not in prompt_names():
        raise UserError(f"no prompt {name!r}", "", f"Prompts are {', '.join(prompt_names())}")
    return (files(__name__) / f"{name}.md").read_text(encoding="utf-8")


def fill_prompt(name: str, values: Mapping[str, str], own: Mapping[str, str]) -> str:
    """Return the text of the named prompt with its placeholders filled in.

    Values are inserted literally, so braces in a value are not expanded.

    Args:
        name: the name of the prompt.
        values: the text for each placeholder.
        own: the recipe's prompt templates, which take precedence over the built-in files.

    Raises:
        UserError: there is no such prompt, or a placeholder has no value.
    """
    where, text = f"vlm.prompts.{name}" if name in own else f"prompt {name}.md", template(name, own)
    missing = sorted(set(_PLACEHOLDER.findall(text)) - set(values))
    if missing:
        given = ", ".join(sorted(values)) or "none"
        raise UserError(f"no value for {{{missing[0]}}}", where, f"Values of this question: {given}")
    return _PLACEHOLDER.sub(lambda match: values[match[1]], text).strip()


def check_prompts(own: Mapping[str, str]) -> None:
    """Check that each of the recipe's prompt overrides has the name of a built-in prompt.

    Raises:
        UserError: an override has an unknown name.
    """
    for name in own:
        if name not in prompt_names():
            known = ", ".join(prompt_names())
            raise UserError("no stage uses this prompt", f"vlm.prompts.{name}", f"Prompts are {known}")
