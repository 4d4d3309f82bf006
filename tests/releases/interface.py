"""Describe what programs can depend on, and compare it with the record of the last release.

An interface maps each name (a function, a command, a recipe section, a route, ...) to its parameters, written
as in Python: `["path", "size=64", "*", "seed=0"]`. Run this file to record the interface of a new release.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import json
import re
import shutil
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal, NamedTuple, get_args, get_origin

import dagster as dg
import griffe
import typer
from fastapi import FastAPI
from pydantic import BaseModel
from starlette.routing import Mount
from tests.shipped_recipes import list_required_settings

from nextscale._old_names import find_moved_names, resolve_current_name
from nextscale.assets.home.project import Project
from nextscale.jobs.common.recipe import Recipe, read_recipe
from nextscale.jobs.generate.serve.deployment import Replica
from nextscale.pipelines.cli.main import app as command_line
from nextscale.pipelines.definitions import build_definitions
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files

RECORD = Path(__file__).with_name("interface.json")
LAYERS = ("assets", "infra", "jobs", "model", "pipelines")

Interface = dict[str, list[str]]
Entries = Iterator[tuple[str, list[str]]]


def breaks(old: Interface, new: Interface) -> list[str]:
    """One line for each change that can break a program written against `old`."""
    found = []
    for name, parameters in old.items():
        if name not in new:
            found.append(f"{name} was removed")
        else:
            found += [f"{name}: {change}" for change in _changes(_parse(parameters), _parse(new[name]))]
    return found


class _Parameter(NamedTuple):
    position: int | None
    default: str | None


def _parse(parameters: list[str]) -> dict[str, _Parameter]:
    found, positional = {}, True
    for position, parameter in enumerate(parameters):
        name, optional, default = parameter.partition("=")
        if name.startswith("*"):
            positional, optional = False, "="
        if name != "*":
            found[name] = _Parameter(position if positional else None, default if optional else None)
    return found


def _changes(old: dict[str, _Parameter], new: dict[str, _Parameter]) -> Iterator[str]:
    # A parameter with a leading underscore is passed by position, so its name may change.
    private = {one.position: name for name, one in old.items() if name[0] == "_" and one.position is not None}
    new = {private.get(one.position, name): one for name, one in new.items()}
    for name, before in old.items():
        if (now := new.get(name)) is None:
            yield f"{name} was removed"
        elif before.default not in (None, now.default):
            yield f"the default of {name} changed from {before.default} to {now.default or 'no default'}"
        elif before.position not in (None, now.position):
            yield f"{name} is no longer argument {before.position + 1}"
    yield from (
        f"{name} is new and required" for name in new if name not in old and new[name].default is None
    )


def _written(name: str, default: object, required: bool) -> str:
    return name if required else f"{name}={default}"


def copy_source(folder: Path) -> Path:
    """Put the Python files of the imported `nextscale` into one folder, as they are in a wheel."""
    package = folder / "nextscale"
    others = shutil.ignore_patterns("__pycache__", "*.safetensors", "*.json")
    for layer in LAYERS:
        (source,) = importlib.import_module(f"nextscale.{layer}").__path__
        shutil.copytree(source, package / layer, ignore=others)
    shutil.copy(importlib.import_module("nextscale").__file__, package)
    return package


def python_names(package: Path, also: Iterable[str] = ()) -> Interface:
    """Public modules, classes, functions and attributes, read from the source without importing it.

    Args:
        package: its folder.
        also: names that count even if their module only imports them, as it does after a move.
    """
    root = _load(package)
    found = dict(_members(root, root.name))
    for name in sorted(also):
        if name not in found:
            with suppress(KeyError, griffe.AliasResolutionError):
                found |= _members(root.modules_collection[_forwarded(name)], name)
    return found


def offered_names(package: Path, recorded: Interface) -> Interface:
    """What earlier releases offered, and what the API reference has: `__all__`, with its members.

    Any other name is private, even without an underscore, and so is a new parameter of it.
    """
    root, offered = _load(package), dict(recorded)
    for name in root.exports:
        offered.update(_members(root[name], f"{root.name}.{name}"))
    return offered


def _load(package: Path) -> Any:
    extensions = griffe.load_extensions(_Unpack())
    return griffe.load(
        package.name, search_paths=[package.parent], try_relative_path=False, extensions=extensions
    )


def _forwarded(name: str) -> str:
    """Where a name is, if it or its whole module has moved; `test_old_names.py` imports those."""
    parent, _, child = name.rpartition(".")
    if not parent.startswith("nextscale."):
        return name
    parent = _forwarded(parent)
    if home := find_moved_names(parent).get(child):
        return _forwarded(f"{home}.{child}")
    return resolve_current_name(f"{parent}.{child}")


class _Unpack(griffe.Extension):
    """griffe skips `a, b = 1, 2`; this rewrites it as one assignment for each name."""

    def on_module_node(self, *, node: Any, **_: Any) -> None:
        self._rewrite(node)

    def _rewrite(self, node: Any) -> None:
        body = []
        for line in node.body:
            if isinstance(line, ast.ClassDef) or getattr(line, "name", None) == "__init__":
                self._rewrite(line)
            if isinstance(line, ast.Assign) and isinstance(line.targets[0], ast.Tuple):
                targets, values = line.targets[0].elts, getattr(line.value, "elts", ())
                values = values if len(values) == len(targets) else [line.value] * len(targets)
                pairs = zip(targets, values, strict=True)
                body += [ast.copy_location(ast.Assign([target], value), line) for target, value in pairs]
            else:
                body.append(line)
        node.body = body


def _members(thing: Any, path: str) -> Entries:
    if thing.is_alias:
        thing = thing.final_target
    if thing.is_attribute and (renamed := thing.parent.classes.get(str(thing.value))):
        thing = renamed  # The earlier name of a class, as in `Old = New`.
    fields = _fields(thing) if thing.is_class else {}
    yield path, _signature(thing, fields)
    if thing.is_module or thing.is_class:
        for name, member in thing.all_members.items():
            if member.is_public and not name.startswith("_") and name not in {*fields, "model_config"}:
                yield from _members(member, f"{path}.{name}")


def _bases(cls: Any) -> set[str]:
    return {str(base) for one in (cls, *cls.mro()) for base in one.bases}


def _fields(cls: Any) -> dict[str, str]:
    """The fields of a pydantic model or a named tuple, as parameters; griffe itself knows dataclasses."""
    if not _bases(cls) & {"BaseModel", "NamedTuple"}:
        return {}
    found = {}
    for owner in reversed([cls, *cls.mro()]):
        for name, field in owner.members.items():
            is_field = field.is_attribute and "instance-attribute" in field.labels and field.annotation
            if is_field and "property" not in field.labels and not name.startswith("_"):
                default = _default(field.value, cls)
                found[name] = _written(name, default, default is None)
    return found


def _signature(thing: Any, fields: dict[str, str]) -> list[str]:
    if fields:
        return ["*"] * ("BaseModel" in _bases(thing)) + list(fields.values())
    if not (thing.is_function or thing.is_class):
        return []
    found: list[str] = []
    for one in thing.parameters:
        stars = {"variadic positional": "*", "variadic keyword": "**"}.get(one.kind.value)
        if one.kind.value == "keyword-only" and not any(before.startswith("*") for before in found):
            found.append("*")
        if one.name not in ("self", "cls"):
            default = _default(one.default, thing)
            found.append(stars + one.name if stars else _written(one.name, default, default is None))
    return found


def _default(value: Any, owner: Any) -> str | None:
    """A default as source text, with a constant replaced by its value, and `Field(...)` by its default."""
    if isinstance(value, griffe.ExprName | griffe.ExprAttribute):
        with suppress(KeyError, AttributeError, griffe.AliasResolutionError):
            return _default(owner.modules_collection[value.canonical_path].value, owner) or str(value)
    if isinstance(value, griffe.ExprCall) and str(value.function) == "Field":
        given = {getattr(one, "name", None): one for one in value.arguments}
        if "default_factory" in given:
            return f"{given['default_factory'].value}()"
        unnamed = (one for one in value.arguments if not isinstance(one, griffe.ExprKeyword))
        return _default(given["default"].value if "default" in given else next(unnamed, None), owner)
    return None if value is None else str(value)


def commands(app: typer.Typer = command_line) -> Interface:
    """Commands with their arguments, and each spelling of their flags."""
    return dict(_commands(typer.main.get_command(app), "nextscale"))


def _commands(command: Any, path: str) -> Entries:
    arguments = [one for one in command.params if one.param_type_name == "argument"]
    flags = [one for one in command.params if one.param_type_name == "option"]
    written = [_written(one.name.upper(), repr(one.default), one.required) for one in arguments] + ["*"]
    for one in flags:
        written += [_written(flag, repr(one.default), one.required) for flag in one.opts + one.secondary_opts]
    yield path, written
    for name, below in getattr(command, "commands", {}).items():
        yield from _commands(below, f"{path} {name}")


def recipe_keys(recipe: type[BaseModel] = Recipe) -> Interface:
    """Each section, by its path and its `kind`, with its keys; and each value of a key that has choices."""
    return dict(_section(recipe, "recipe", ()))


def _section(section: type[BaseModel], path: str, above: tuple[type, ...]) -> Entries:
    keys, defaults = ["*"], defaultdict(str)
    for name, field in section.model_fields.items():
        key, required = field.alias or name, field.is_required()
        if not required:  # a default may depend on the keys before it
            defaults[name] = field.get_default(call_default_factory=True, validated_data=defaults)
        keys.append(_written(key, json.dumps(defaults[name], default=_plain), required))
        for option in _options(field.annotation):
            if not isinstance(option, type):
                yield from [(f"{path}.{key}: {option}", [])] * (key != "kind")
            elif option not in (*above, section):  # the parts of a mix are sources again
                kind = f"[{_kind(option)}]" if _kind(option) else ""
                yield from _section(option, f"{path}.{key}{kind}", (*above, section))
    yield path, keys


def _options(annotation: Any) -> Iterator[Any]:
    """The sections and the literal values in a type."""
    if get_origin(annotation) is Literal:
        yield from get_args(annotation)
    elif isinstance(annotation, type) and issubclass(annotation, BaseModel):
        yield annotation
    else:
        for argument in get_args(annotation):
            yield from _options(argument)


def _kind(section: type[BaseModel]) -> str | None:
    field = section.model_fields.get("kind")
    return next(_options(field.annotation), None) if field else None


def _plain(section: BaseModel) -> dict[str, Any]:
    """A section that is a default, without the defaults of its own keys: it may gain more of those."""
    kind = {"kind": section.kind} if hasattr(section, "kind") else {}
    return kind | section.model_dump(mode="json", exclude_defaults=True)


def dagster_names(home: Path) -> Interface:
    """The assets, checks, jobs, sensors and schedules of each shipped recipe."""
    found: Interface = {}
    for file in list_shipped_files().values():
        project = Project(read_recipe(str(file), list_required_settings(file.stem)), str(home))
        definitions = build_definitions(lambda project=project: project)
        graph = definitions.resolve_asset_graph()
        checks = {key.to_user_string(): [] for key in sorted(graph.get_all_asset_keys())}
        for check in sorted(graph.asset_check_keys):
            checks[check.asset_key.to_user_string()].append(check.name)
        names = {f"the checks of asset {key}": names for key, names in checks.items()}
        for kind in ("jobs", "sensors", "schedules"):
            names[f"the {kind}"] = sorted(one.name for one in getattr(definitions, kind))
        # As optional keywords: their order does not matter, and more may come.
        found |= {f"{file.name}, {what}": ["*", *(f"{one}=" for one in names[what])] for what in names}
    return found


def routes(home: Path) -> Interface:
    """The routes of `nextscale up` and `nextscale serve`, with their parameters and the fields of bodies."""
    with dg.DagsterInstance.ephemeral() as instance, open_site(str(home), instance) as site:
        pages = inspect.getclosurevars(create_app(site)).nonlocals["app"]
    serve = Replica.__serve_build_asgi_app__(SimpleNamespace(_token=""))
    return dict([*_routes(pages, "up", ""), *_routes(serve, "serve", "")])


def _routes(app: FastAPI, server: str, prefix: str) -> Entries:
    described = app.openapi()
    for path, methods in described["paths"].items():
        for method, route in methods.items():
            given = route.get("parameters", [])
            fields = {one["name"]: one["schema"] for one in given}
            required = {one["name"] for one in given if one["required"]}
            for body in route.get("requestBody", {}).get("content", {}).values():
                schema = described["components"]["schemas"][body["schema"]["$ref"].rpartition("/")[2]]
                fields |= schema["properties"]
                required.update(schema.get("required", ()))
            written = [_written(k, json.dumps(v.get("default")), k in required) for k, v in fields.items()]
            yield f"{server}: {method.upper()} {prefix}{path}", ["*", *written]
    for mount in app.routes:
        if isinstance(mount, Mount):
            yield f"{server}: {prefix}{mount.path}", []
            if isinstance(mount.app, FastAPI):
                yield from _routes(mount.app, server, prefix + mount.path)


def job_names(package: Path) -> Interface:
    """The names that `nextscale.jobs.main --job` takes: every function `run(spec, ...)` in `jobs/`."""
    found: Interface = {}
    for file in (package / "jobs").rglob("*.py"):
        if re.search(r"^def run\(\s*spec\b", file.read_text(encoding="utf-8"), re.MULTILINE):
            found[".".join(["nextscale", *file.relative_to(package).with_suffix("").parts]) + ":run"] = []
    return found


def read_record() -> dict[str, Interface]:
    """The interface of the last release, part by part."""
    return json.loads(RECORD.read_text(encoding="utf-8"))


def write_record() -> None:
    """Record the interface of the imported `nextscale`, one name on each line."""
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        package, recorded = copy_source(folder), read_record()
        parts = {
            "python": offered_names(package, recorded["python"]),
            "commands": commands(),
            "recipe": recipe_keys(),
            "dagster": dagster_names(folder),
            "routes": routes(folder),
            "jobs": recorded["jobs"] | job_names(package),
        }
    blocks = []
    for part, names in parts.items():
        lines = ",\n".join(f"{json.dumps(name)}: {json.dumps(names[name])}" for name in sorted(names))
        blocks.append(f'"{part}": {{\n{lines}\n}}')
    RECORD.write_text("{\n" + ",\n".join(blocks) + "\n}\n", encoding="utf-8")


if __name__ == "__main__":
    write_record()
