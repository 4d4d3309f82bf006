"""Generate the reference page of the command line from the commands' help texts."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from typing import Any

import typer

from docs.tools.markdown import anchor, page, prose, table


def commands_page(app: typer.Typer) -> str:
    """Return the Markdown page that documents every visible command, with its arguments and options."""
    root: Any = typer.main.get_command(app)
    commands = {f"nextscale {name}": one for name, one in root.commands.items() if not one.hidden}
    overview = (
        (f"[`{name}`](#{anchor(name)})", _help(one).split("\n\n")[0]) for name, one in commands.items()
    )
    blocks = [
        "# Command line (CLI)",
        "This page has the text of every `--help`. Exit codes: 0 success, 1 error, 2 invalid command line, "
        "130 interrupted.",
        table(("command", "purpose"), overview),
        _parameters(root),
    ]
    for name, command in commands.items():
        blocks += _command(name, command)
    return page(blocks)


def _command(name: str, command: Any) -> Iterator[str]:
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    usage = [_name(one) if one.required else f"[{_name(one)}]" for one in arguments]
    options = ["[OPTIONS]"] * (len(arguments) < len(command.params))
    yield f"## `{name}`"
    yield f"```\n{' '.join([name, *usage, *options])}\n```"
    yield _help(command)
    yield _parameters(command)


def _help(command: Any) -> str:
    return prose(inspect.cleandoc(command.help))


def _parameters(command: Any) -> str:
    rows = (
        (f"`{_name(one)}`", _default(one), prose(one.help or ""))
        for one in command.params
        if not getattr(one, "hidden", False)
    )
    return table(("argument or option", "default", "meaning"), rows)


def _name(parameter: Any) -> str:
    if parameter.param_type_name == "argument":
        name = re.sub(r"[^\w:/-]", "", parameter.metavar or parameter.name).upper()
        return name + "..." * (parameter.nargs != 1)
    flags = ", ".join(parameter.opts + parameter.secondary_opts)
    if parameter.is_flag:
        return flags
    value = parameter.metavar or parameter.display_type(None).replace("|", "/").replace(" range", "")
    # A repeatable option takes one item each time it is given, so show the item's type.
    value = re.sub(r"<list\[(\w+)\]>", lambda item: f"<{item[1].lower()}>", value)
    return f"{flags} {value}"


def _default(parameter: Any) -> str:
    if parameter.required:
        return "required"
    value = parameter.default
    return "" if value is None or value is False or value == "" else f"`{value}`"
