"""Generate the reference page of the public Python API.

The source is parsed instead of imported, so that torch is not loaded.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import griffe

import nextscale
from docs.tools.markdown import page, prose, table
from docs.tools.sampling_keywords import KEYWORDS_FILE, keywords_source


def api_page(root: Path) -> str:
    """Return the Markdown page that documents every name in `nextscale.__all__`, with its public members."""
    blocks = [
        "# Python API reference",
        "Everything that `import nextscale` exports. For examples, see [Python](../guide/python.md). "
        "For other names, see [what is public](upgrading.md#what-is-public).",
    ]
    # Functions come before classes.
    for name in sorted(nextscale.__all__, key=lambda name: name[0].isupper()):
        module = nextscale._MODULES[name]
        file = root / f"{module.replace('.', '/')}.py"
        source = griffe.visit(module, file, file.read_text(encoding="utf-8"))
        if name == "Options":
            # Generate the inherited keywords instead of reading their file, which this same run may be about
            # to update.
            keywords = griffe.visit("keywords", root / KEYWORDS_FILE, keywords_source())
            source[name].members.update(keywords["SamplingKeywords"].members)
        blocks += [f"## `nextscale.{name}`", *_described(source[name])]
    return page(blocks)


def _described(thing: Any) -> Iterator[str]:
    if function := thing.members.get("__init__") if thing.is_class else thing:
        yield f"```python\n{_signature(thing.name, function)}\n```"
    yield from _docstring(thing)
    members = (
        [one for name, one in thing.members.items() if not name.startswith("_")] if thing.is_class else []
    )
    rows = (
        (f"`{one.name}`", f"`{one.annotation}`" if one.annotation else "", " ".join(_docstring(one)))
        for one in members
        if one.is_attribute
    )
    yield table(("name", "type", "meaning"), rows)
    for method in (one for one in members if one.is_function):
        yield f"### `{thing.name}.{method.name}`"
        yield from _described(method)


def _signature(name: str, function: Any) -> str:
    parts: list[str] = []
    for one in (one for one in function.parameters if one.name != "self"):
        if one.kind is griffe.ParameterKind.keyword_only and "*" not in parts:
            parts.append("*")
        if one.kind is griffe.ParameterKind.var_keyword:
            parts.append(f"**{one.name}: {one.annotation}")
        else:
            parts.append(f"{one.name}: {one.annotation}" + f" = {one.default}" * (one.default is not None))
    result = "" if function.name == "__init__" else f" -> {function.returns}"
    line = f"{name}({', '.join(parts)}){result}"
    return (
        line
        if len(line) <= 80
        else f"{name}(\n" + textwrap.indent(",\n".join(parts), "    ") + f",\n){result}"
    )


def _docstring(thing: Any) -> Iterator[str]:
    for section in thing.docstring.parse("google", warnings=False) if thing.docstring else ():
        if section.kind is griffe.DocstringSectionKind.parameters:
            yield table(
                ("argument", "meaning"), ((f"`{one.name}`", prose(one.description)) for one in section.value)
            )
        elif section.kind is griffe.DocstringSectionKind.raises:
            yield from (f"Raises `{one.annotation}`: {prose(one.description)}" for one in section.value)
        elif section.kind is griffe.DocstringSectionKind.returns:
            yield "Returns: " + prose(" ".join(one.description for one in section.value))
        else:
            yield prose(section.value)
