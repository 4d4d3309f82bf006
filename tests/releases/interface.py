"""Record what the user docs of a release show, and find what has stopped working since.

A record has one part for each kind of name: commands, recipe keys, Python names and so on. A part maps
each name to its parameters, written as in Python but without defaults: `["path", "size=", "*", "seed="]`.
Flags, the keys of a recipe section and the fields of a route are parameters too.

Run this file at the commit of a release to write its record.
"""

from __future__ import annotations

import ast
import inspect
import json
import pkgutil
import re
import tempfile
from collections.abc import Iterable, Iterator
from importlib.util import find_spec
from itertools import takewhile
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal, get_args, get_origin

import dagster as dg
import typer
from fastapi import FastAPI
from pydantic import BaseModel
from starlette.routing import Mount
from tests.shipped_recipes import list_required_settings

import nextscale
from nextscale.assets.home.project import Project
from nextscale.jobs.generate.serve.deployment import Replica
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.cli.main import app as command_line
from nextscale.pipelines.definitions import build_definitions
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe

ROOT = Path(__file__).parents[2]

USER_DOCS = ("README.md", "docs/guide/*.md", "docs/reference/*.md", "docs/formats.md", "examples/**/*.*")
PAGES_OF_OLD_NAMES = ("upgrading.md",)

PYTHON_IN_PROSE = (
    "nextscale.pipelines.code_location",
    "nextscale.pipelines.definitions",
    "nextscale.jobs.common.formats.schemas.DocumentTokens.view",
    "nextscale.model.transformer.network.decoder.Decoder.set_compilation",
)
ROUTES_IN_PROSE = ("up: GET /", "serve: GET /health")
RESULT_CLASSES = (
    "nextscale.jobs.common.formats.schemas.DocumentTokens",
    "nextscale.jobs.common.formats.schemas.SegmentTokens",
    "nextscale.jobs.common.vlm.question.Reply",
    "nextscale.jobs.common.vlm.question.Vlm",
    "nextscale.jobs.evaluate.judges.EncoderJudge",
    "nextscale.jobs.generate.output_files.Generation",
    "nextscale.model.text.TextTokenizer",
    "nextscale.model.transformer.loss.LossReport",
    "nextscale.model.transformer.sequence.layout.SupervisedPositions",
)
"""The classes whose members the examples use without importing the class."""

Names = dict[str, list[str]]
Entries = Iterator[tuple[str, list[str]]]

_PARAMETER_NAMES = {"python": "{}({})", "recipe keys": "{}.{}"}


def find_breaks(part: str, recorded: Names, current: Names) -> dict[str, str]:
    """Return what has stopped working in one part of a record: each name, with what happened to it."""
    removed = recorded.keys() - current.keys()
    breaks = {
        name: "was removed"
        for name in removed
        if not any(name.startswith((f"{parent}.", f"{parent}:")) for parent in removed)
    }
    for name in recorded.keys() - removed:
        for parameter, change in _compare_parameters(recorded[name], current[name]):
            breaks[_PARAMETER_NAMES.get(part, "{} {}").format(name, parameter)] = change
    # A changelog names a recipe key as a user writes it, without the root and the kind of its section.
    return {re.sub(r"^recipe\.|\[[\w-]+\](?=[.:])", "", name): change for name, change in breaks.items()}


def _compare_parameters(recorded: list[str], current: list[str]) -> Iterator[tuple[str, str]]:
    before, now = ([one.rstrip("=") for one in names] for names in (recorded, current))
    for position, name in enumerate(before):
        if name != "*" and name not in now:
            yield name, "was removed"
        elif "*" not in before[: position + 1] and (now.index(name) != position or "*" in now[:position]):
            yield name, f"is no longer argument {position + 1}"
    required = (name for name in current if name != "*" and not name.endswith("="))
    yield from ((name, "is now required") for name in required if name not in recorded)


def list_upgrade_names(changelog: str, release: str) -> set[str]:
    """Return the names in backticks below the `### Upgrade steps` of every release after `release`."""
    names: set[str] = set()
    for section in re.split(r"^## ", changelog, flags=re.MULTILINE)[1:]:
        version = re.search(r"\d+\.\d+\.\d+", section.partition("\n")[0])
        if version and _parse_version(version[0]) > _parse_version(release):
            prose = re.sub(r"```.*?```", "", section, flags=re.DOTALL)
            for steps in re.findall(r"^### Upgrade steps$(.*?)(?=^### |\Z)", prose, re.MULTILINE | re.DOTALL):
                names.update(" ".join(name.split()) for name in re.findall(r"`([^`]+)`", steps))
    return names


def _parse_version(version: str) -> list[int]:
    return [int(number) for number in version.split(".")]


def _format_parameter(name: str, required: bool) -> str:
    return name if required else f"{name}="


def describe_commands(app: typer.Typer = command_line) -> Names:
    """Return every command with its arguments and with each spelling of its flags."""
    root: Any = typer.main.get_command(app)
    commands = {"nextscale": root} | {f"nextscale {name}": one for name, one in root.commands.items()}
    found = {}
    for name, command in commands.items():
        arguments = [one for one in command.params if one.param_type_name == "argument"]
        flags = [one for one in command.params if one not in arguments]
        found[name] = [
            *(_format_parameter(one.name.upper(), one.required) for one in arguments),
            "*",
            *(
                _format_parameter(flag, one.required)
                for one in flags
                for flag in one.opts + one.secondary_opts
            ),
        ]
    return found


def describe_recipe_keys(recipe: type[BaseModel] = Recipe) -> Names:
    """Return each section of a recipe with its keys, and each choice of a key as `path: choice`."""
    return dict(_describe_section(recipe, "recipe", ()))


def _describe_section(section: type[BaseModel], path: str, parents: tuple[type, ...]) -> Entries:
    fields = {field.alias or name: field for name, field in section.model_fields.items()}
    yield path, ["*", *(_format_parameter(key, field.is_required()) for key, field in fields.items())]
    for key, field in fields.items():
        for option in _list_options(field.annotation):
            if not isinstance(option, type):
                yield f"{path}.{key}: {option}", []
            elif option not in (*parents, section):  # The parts of a mix are sources again.
                kind = option.model_fields.get("kind")
                suffix = f"[{next(_list_options(kind.annotation), 'any')}]" if kind else ""
                yield from _describe_section(option, f"{path}.{key}{suffix}", (*parents, section))


def _list_options(annotation: Any) -> Iterator[Any]:
    """Yield the sections and the literal values in a type."""
    if get_origin(annotation) is Literal:
        yield from get_args(annotation)
    elif isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    else:
        for argument in get_args(annotation):
            yield from _list_options(argument)


def describe_dagster(home: Path) -> Names:
    """Return the asset keys, jobs, sensors and schedules of all shipped recipes."""
    names = []
    for file in list_shipped_files().values():
        project = Project(read_recipe(str(file), list_required_settings(file.stem)), str(home))
        definitions = build_definitions(lambda project=project: project)
        names += [key.to_user_string() for key in definitions.resolve_asset_graph().get_all_asset_keys()]
        names += [one.name for one in (*definitions.jobs, *definitions.sensors, *definitions.schedules)]
    return {name: [] for name in names}


def describe_routes(home: Path) -> Names:
    """Return the routes of `nextscale up` and `nextscale serve`, with their parameters and body fields."""
    with dg.DagsterInstance.ephemeral() as instance, open_site(str(home), instance) as site:
        web_ui = inspect.getclosurevars(create_app(site)).nonlocals["app"]
    serve = Replica.__serve_build_asgi_app__(SimpleNamespace(_token=""))
    return dict([*_describe_app(web_ui, "up", ""), *_describe_app(serve, "serve", "")])


def _describe_app(app: FastAPI, server: str, prefix: str) -> Entries:
    openapi = app.openapi()
    for path, methods in openapi["paths"].items():
        for method, route in methods.items():
            fields = {one["name"]: one["required"] for one in route.get("parameters", [])}
            for body in route.get("requestBody", {}).get("content", {}).values():
                schema = openapi["components"]["schemas"][body["schema"]["$ref"].rpartition("/")[2]]
                fields |= {name: name in schema.get("required", ()) for name in schema["properties"]}
            parameters = [_format_parameter(*field) for field in fields.items()]
            yield f"{server}: {method.upper()} {prefix}{path}", ["*", *parameters]
    for mount in app.routes:
        if isinstance(mount, Mount) and isinstance(mount.app, FastAPI):
            yield from _describe_app(mount.app, server, prefix + mount.path)


def describe_python(names: Iterable[str]) -> Names:
    """Return the parameters of each Python name, and leave out the names that do not exist."""
    found = {}
    for name in names:
        parent, _, member = name.rpartition(".")
        if _is_module(name):
            found[name] = []
        elif (value := _resolve(name)) is not None:
            found[name] = _list_parameters(value)
        elif member in _list_members(_resolve(parent)):
            found[name] = []
    return found


def _is_module(name: str) -> bool:
    """Return whether a module exists. It is not imported, because the code location patches Dagster."""
    try:
        return find_spec(name) is not None
    except ImportError:
        return False


def _resolve(name: str) -> Any:
    try:
        return pkgutil.resolve_name(name)
    except AttributeError, ImportError:
        return None


def _list_members(value: Any) -> set[str]:
    """Return the public members of a class that this project defines, including those of its instances."""
    names = set(getattr(value, "__optional_keys__", ()))
    for base in getattr(value, "__mro__", ()):
        if base.__module__.startswith("nextscale."):
            names |= {*vars(base), *inspect.get_annotations(base)}
            names |= set(re.findall(r"self\.(\w+)(?=[^=\n(]* = )", inspect.getsource(base)))
    return {name for name in names if not name.startswith("_")}


def _list_parameters(value: Any) -> list[str]:
    if isinstance(value, type) and hasattr(value, "model_rebuild"):
        value.model_rebuild()  # A deferred pydantic model has no signature before its first use.
    try:
        parameters = inspect.signature(value).parameters.values()
    except TypeError, ValueError:  # The value is not callable, or is a builtin.
        return []
    found: list[str] = []
    for one in parameters:
        if one.kind is one.KEYWORD_ONLY and "*" not in found:
            found.append("*")
        if one.name != "self" and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            found.append(_format_parameter(one.name, one.default is one.empty))
    return found


def _read_user_docs() -> dict[Path, str]:
    files = (file for pattern in USER_DOCS for file in sorted(ROOT.glob(pattern)))
    kept = (file for file in files if file.suffix != ".pyc" and file.name not in PAGES_OF_OLD_NAMES)
    return {file: file.read_text(encoding="utf-8") for file in kept if file.is_file()}


def _list_example_nodes(docs: dict[Path, str]) -> list[ast.AST]:
    """Return the syntax nodes of all example programs and of the code in the pages that uses nextscale."""
    sources = [text for file, text in docs.items() if file.suffix == ".py"]
    for file, text in docs.items():
        if file.suffix == ".md" and file.name != "api.md" and "import" in text:
            sources += re.findall(r"```python\n(.*?)```", text, re.DOTALL)
            sources += re.findall(r"`([A-Z]\w+\(\w+, \w+=\w+\))`", text)
    return [node for source in sources for node in ast.walk(ast.parse(source))]


def _find_documented_python(docs: dict[Path, str]) -> Names:
    """Return the whole API reference, and the other names with the parameters that the examples pass.

    The examples have no types, so a member of a class counts if any example uses an attribute of that name.
    """
    nodes = _list_example_nodes(docs)
    imports = (node for node in nodes if isinstance(node, ast.ImportFrom))
    names = {f"{node.module}.{one.name}" for node in imports for one in node.names}
    names = {name for name in names if name.startswith("nextscale.")}
    used = {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    names |= {
        f"{name}.{one}" for name in (*names, *RESULT_CLASSES) for one in _list_members(_resolve(name)) & used
    }
    found = describe_python(names | {*PYTHON_IN_PROSE})
    assert found.keys() >= {*PYTHON_IN_PROSE}
    assert all(map(_resolve, RESULT_CLASSES))
    for name in names:
        found[name] = _select_passed(found[name], name.rpartition(".")[2], nodes)
    exported = [f"nextscale.{name}" for name in nextscale.__all__]
    reference = docs[ROOT / "docs/reference/api.md"]
    members = [
        f"{name}.{one}"
        for name in exported
        for one in _list_members(_resolve(name))
        if re.search(rf"`(\w+\.)?{one}`", reference)
    ]
    return found | describe_python([*exported, *members])


def _select_passed(parameters: list[str], function: str, nodes: list[ast.AST]) -> list[str]:
    """Return the parameters that are required, or that some call of the function passes."""
    calls = [
        node
        for node in nodes
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == function
    ]
    positional = list(takewhile("*".__ne__, parameters))[: max((len(call.args) for call in calls), default=0)]
    keywords = {f"{keyword.arg}=" for call in calls for keyword in call.keywords}
    others = [one for one in parameters[len(positional) :] if one in keywords or one.isidentifier()]
    return [*positional, "*", *others] if others else positional


def build_record(home: Path) -> dict[str, Names]:
    """Return the names of the imported `nextscale` that its user docs show."""
    docs = _read_user_docs()
    text = "\n".join(docs.values())
    words = set(re.findall(r"[\w-]+(?:/[\w-]+)*", text))
    # The docs name many assets and jobs by a pattern, such as `packs/<stage>`.
    patterns = [re.sub(r"<\w+>", r"\\w+", one) for one in re.findall(r"`([a-z]+[/_]<[\w<>/]+)`", text)]
    dagster = [
        name
        for name in describe_dagster(home)
        if name in words or any(re.fullmatch(pattern, name) for pattern in patterns)
    ]
    commands = {
        name: [one for one in parameters if not one.startswith("-") or one.rstrip("=") in words]
        for name, parameters in describe_commands().items()
        if name in text
    }
    # The docs show OpenAI's API under `/v1` through its client. Of the other routes, they name only a few.
    routes = {
        name: [one for one in parameters if not one.endswith("=") or one.rstrip("=") in words]
        for name, parameters in describe_routes(home).items()
        if "/v1/" in name or name in ROUTES_IN_PROSE
    }
    return {
        "commands": commands,
        "recipes": {name: [] for name in list_shipped_files() if name in words},
        "recipe keys": describe_recipe_keys(),  # The reference of the keys is generated from all of them.
        "dagster": {name: [] for name in dagster},
        "routes": routes,
        "python": _find_documented_python(docs),
    }


def write_record() -> None:
    """Write the record of the imported `nextscale`, with one name on each line."""
    with tempfile.TemporaryDirectory() as home:
        record = build_record(Path(home))
    blocks = []
    for part, names in record.items():
        lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(names[name])}" for name in sorted(names))
        blocks.append(f'"{part}": {{\n{lines}\n}}')
    file = Path(__file__).with_name(f"documented-{nextscale.__version__}.json")
    file.write_text("{\n" + ",\n".join(blocks) + "\n}\n", encoding="utf-8")


if __name__ == "__main__":
    write_record()
