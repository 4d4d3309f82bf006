"""Load YAML into pydantic models, with errors that name the line and suggest the right key.

In this file, a *location* is the list of keys and list indices that leads to a value. `typed` maps the dotted
key of each `--set` override to its unparsed text. A *tag* is the value of a `kind` field, which selects one
member of a union.
"""

from __future__ import annotations

import difflib
import io
import re
from collections.abc import Container, Iterator, Mapping
from fnmatch import fnmatch
from functools import lru_cache
from itertools import takewhile
from typing import Any, get_args, get_origin

import yaml
from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from nextscale.infra.config import safe_yaml
from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.errors import UserError
from nextscale.infra.files import held_files
from nextscale.infra.files.text import decode_text

Key = str | int

_PLACEHOLDER = re.compile(r"\{\{[ -z|~]{0,80}\}\}|\{%[ -z|~]{0,80}%\}")


def load_yaml_model[M: BaseModel](
    model: type[M],
    path: str,
    overrides: list[str] | None = None,
    *,
    context: dict[str, Any] | None = None,
) -> M:
    """Read a YAML file into a pydantic model, and apply command-line overrides.

    The model's types decide what a value means, not YAML's rules: `off` is a string or a boolean, never the
    number 0.

    Args:
        model: the model class to fill. It should forbid unknown keys.
        path: the path of a local YAML file.
        overrides: settings of the form `dotted.key=value`, with values in YAML. They override the file.
        context: the context for the model's validators. Two entries are added: `path`, and `written` with
            the file's own values.

    Raises:
        UserError: the file is unreadable or not valid YAML, a key is unknown, or a value is invalid. The
            error's location is `path:line`, and it suggests a correction for an unknown key.
    """
    node, written = _parse(_read(path), path)
    data = copy_values(written)
    typed = dict(_split(override) for override in overrides or [])
    context = {"path": path, "written": written, **(context or {})}
    for key, value in typed.items():
        _set(data, key, _parse_override_value(value))
    return _validate(model, path, node, data, typed, context)


def _validate[M: BaseModel](
    model: type[M],
    path: str,
    node: yaml.Node | None,
    data: dict[str, Any],
    typed: dict[str, str],
    context: dict[str, Any],
    places: Mapping[str, str] | None = None,
) -> M:
    """Validate a YAML file's values against a pydantic model, and return the model or raise a `UserError`.

    `data` holds the file's values with the `--set` overrides `typed` applied. Two kinds of error are repaired
    in `data` itself. Keys are dropped if an override of their section's `kind` made them invalid. A value
    that should be a string gets back the text that the user wrote.

    `places` says where each override in `typed` came from, if that is not the present command's `--set`.
    """
    while True:
        try:
            return model.model_validate(data, context=context)
        except ValidationError as error:
            errors = error.errors()
            if not (
                _drop_keys_of_replaced_kind(errors, data, typed, places or {})
                or _restore_typed_text(errors, node, data, typed)
            ):
                raise _explain(errors, model, path, node, data, typed, places or {}) from error


@lru_cache(maxsize=16)  # Servers read the recipe again for every request.
def _parse(text: str, path: str) -> tuple[yaml.Node | None, dict[str, Any]]:
    """Parse YAML into a node tree, which has line numbers, and a dictionary of plain values.

    Both results are cached, so callers must not modify them.
    """
    try:
        node = safe_yaml.compose(text)
        _refuse_bad_keys(node, path)
        data = safe_yaml.construct(node)
    except yaml.MarkedYAMLError as error:
        raise _invalid_yaml_error(error, text, path) from error
    if not isinstance(data, dict):
        raise UserError("expected a mapping of settings", path, "Write `key: value` lines")
    return node, data


def _invalid_yaml_error(error: yaml.MarkedYAMLError, text: str, path: str) -> UserError:
    number = error.problem_mark.line if error.problem_mark else 0
    place = f"{path}:{number + 1}"
    if isinstance(error, safe_yaml.LimitError):
        return UserError(str(error.problem), place, "Simplify it, with less nesting and fewer aliases")
    if found := _PLACEHOLDER.search("".join(text.split("\n")[number : number + 1])):
        return UserError(f"{found[0]} is a template placeholder", place, "Fill it in, or use --set")
    fix = "Remove it" if "control character" in str(error.problem) else "Check indentation and brackets"
    return UserError(f"not valid YAML: {error.problem}", place, fix)


def _refuse_bad_keys(node: yaml.Node | None, path: str) -> None:
    """Raise an error for a mapping or list used as a key, and for a repeated key, which YAML would accept."""
    if isinstance(node, yaml.SequenceNode):
        for item in node.value:
            _refuse_bad_keys(item, path)
    if not isinstance(node, yaml.MappingNode):
        return
    lines: dict[str, int] = {}
    for key, value in node.value:
        line = key.start_mark.line + 1
        if not isinstance(key, yaml.ScalarNode):
            raise yaml.MarkedYAMLError(problem="a group or list as a key", problem_mark=key.start_mark)
        if key.value in lines:
            problem = f"key {key.value!r} appears twice, first in line {lines[key.value]}"
            raise UserError(problem, f"{path}:{line}", "Remove one of them")
        lines[key.value] = line
        _refuse_bad_keys(value, path)


def refuse_empty_values(text: str, path: str) -> None:
    """Raise a `UserError` if a key has no value, as when all lines of its section are comments.

    YAML reads such a key as null, which would switch the section off.
    """
    pending = [_parse(text, path)[0]]
    while pending:
        if not isinstance(node := pending.pop(), yaml.MappingNode):
            continue
        for key, value in node.value:
            if value.tag.endswith(":null") and not value.value:
                fix = f"Remove the line, or write `{key.value}: null` to switch it off"
                raise UserError(f"{key.value!r} has no value", f"{path}:{key.start_mark.line + 1}", fix)
            pending.append(value)


def _read(path: str) -> str:
    try:
        with io.BytesIO(held) if (held := held_files.FILES.get(path)) else open(path, "rb") as file:
            data = file.read(safe_yaml.MAX_BYTES + 1)
        if len(data) > safe_yaml.MAX_BYTES:
            line = data.count(b"\n") + 1
            raise UserError(
                f"more than {safe_yaml.MAX_BYTES:,} bytes", f"{path}:{line}", "Is this the right file?"
            )
        return decode_text(data)
    except OSError as error:
        problem = (error.strerror or str(error)).lower()
        raise UserError(f"cannot read the file: {problem}", path, "Check the path") from error
    except UnicodeDecodeError as error:
        raise UserError(f"byte {error.start} is not UTF-8", path, "Save the file as UTF-8") from error


def _split(override: str) -> tuple[str, str]:
    """Split an override of the form `dotted.key=value` into its key and its unparsed value."""
    key, separator, text = override.partition("=")
    if not separator or not all(key.split(".")):
        raise UserError(f"{override!r} is not of the form key.subkey=value", "--set")
    return key, text


def _parse_override_value(text: str) -> Any:
    """Parse the value of an override as YAML, or return the text unchanged if it is a plain string."""
    if not _is_yaml(text):
        return text  # `*.jpg` and `[draft` are invalid YAML, but can be names.
    value = safe_yaml.construct(safe_yaml.compose(text))
    if isinstance(value, safe_yaml.Unquoted) and value == text:
        return value
    # Keep an unquoted string as it was typed, because YAML would treat ` #` as the start of a comment.
    is_quoted = text.lstrip().startswith(("'", '"'))
    return text if text.startswith("#") or (isinstance(value, str) and not is_quoted) else value


def _is_yaml(text: str) -> bool:
    try:
        safe_yaml.construct(safe_yaml.compose(text))
    except safe_yaml.LimitError as error:
        raise UserError(str(error.problem), "--set") from error
    except yaml.YAMLError:
        return False
    return True


def _set(data: dict[str, Any], key: str, value: Any) -> None:
    *parents, last = key.split(".")
    target = data
    for parent in parents:
        child = {} if target.get(parent) is None else target[parent]
        if not isinstance(child, dict):
            raise UserError(f"{parent!r} in {key!r} is not a group of settings", "--set")
        # Copy the mapping, because a YAML alias may share it with another part of the file.
        target[parent] = target = dict(child)
    target[last] = value


def _drop_keys_of_replaced_kind(
    errors: list[ErrorDetails], data: dict[str, Any], typed: dict[str, str], earlier: Container[str]
) -> bool:
    """Delete the keys of the file or of `earlier` overrides that became invalid with their section's `kind`.

    An example is `--set source.kind=other`. Returns whether any key was deleted from `data`.
    """
    found = False
    for error in errors:
        if error["type"] != "extra_forbidden":
            continue
        *group, last = _strip_tags(list(error["loc"]), data)
        tag = error["loc"][-2:-1]
        is_changed = any((text,) == tag and key.split(".")[:-1] == group for key, text in typed.items())
        dotted = ".".join(map(str, [*group, last]))
        if is_changed and (dotted not in typed or dotted in earlier):
            del _get(data, group)[last]
            found = True
    return found


def _restore_typed_text(
    errors: list[ErrorDetails], node: yaml.Node | None, data: dict[str, Any], typed: dict[str, str]
) -> bool:
    """Restore the original text in `data` wherever the model expects a string but YAML parsed another type.

    Returns whether any value was restored.
    """
    found = False
    for error in errors:
        if error["type"] != "string_type":
            continue
        *parents, last = _strip_tags(list(error["loc"]), data)
        if text := _find_typed_text(node, typed, [*parents, last]):
            _get(data, parents)[last] = text
            found = True
    return found


def _get(data: Any, location: list[Key]) -> Any:
    for part in location:
        data = data[part]
    return data


def _find_typed_text(node: yaml.Node | None, typed: dict[str, str], location: list[Key]) -> str | None:
    """Return the unparsed text that the user wrote for a setting, in a `--set` override or in the YAML file.

    `location` is the list of keys and indices that leads to the setting. Returns None if the setting is
    missing, or holds a mapping or a list in the YAML.
    """
    for key, text in reversed(typed.items()):
        keys = key.split(".")
        if location == keys:
            return text
        if location[: len(keys)] == keys:
            node, location = safe_yaml.compose(text), location[len(keys) :]
            break
    for part in location:
        child = _child(node, part)
        if child is None:
            return None
        node = child[1]
    return node.value if isinstance(node, yaml.ScalarNode) else None


def _explain(
    errors: list[ErrorDetails],
    model: type[BaseModel],
    path: str,
    node: yaml.Node | None,
    data: dict[str, Any],
    typed: dict[str, str],
    places: Mapping[str, str],
) -> UserError:
    # A misspelt key causes both an unknown-key and a missing-key error, and the first is more helpful. For a
    # union, the deepest error belongs to the member that the user meant.
    error = min(errors, key=lambda e: (e["type"] != "extra_forbidden", -len(e["loc"])))
    location = list(error["loc"])
    plain = _strip_tags(location, data)
    context = error.get("ctx", {})
    if error["type"] == "union_tag_invalid":
        plain.append(str(context["discriminator"]).strip("'"))
    dotted = ".".join(str(part) for part in plain)
    override = next((key for key in reversed(typed) if f"{dotted}.".startswith(f"{key}.")), None)
    if override is not None and not _is_yaml(typed[override]):
        return UserError(f"the value of {override!r} is not valid YAML", "--set")
    # An override also creates the groups above its key, such as `pretrain` for `pretrain.steps`.
    group = plain[:-1] if error["type"] == "missing" else plain
    prefix = "".join(f"{part}." for part in group)
    below = (
        None
        if _is_written(node, group)
        else next((key for key in reversed(typed) if key.startswith(prefix)), None)
    )
    blamed = [key for key in typed if key in (override, below)]
    place = places.get(blamed[-1], "--set") if blamed else f"{path}:{_line(node, plain)}"
    if error["type"] == "extra_forbidden":
        known = _known_keys(model, location[:-1])
        close = _find_key_in_other_sections(model, dotted)
        if below or (override and (close or len(plain) == 1)):
            close, dotted = _find_meant_keys(model, data, below or dotted) or close, below or dotted
        close = close or difflib.get_close_matches(str(location[-1]), known, n=1)
        guess = " or ".join(map(repr, close))
        fix = f"Did you mean {guess}?" if close else f"Known keys: {', '.join(sorted(known))}"
        return UserError(f"unknown key {dotted!r}", place, fix)
    if error["type"] == "union_tag_invalid":
        return UserError(f"{dotted}: {context['tag']!r} is not one of {context['expected_tags']}", place)
    if error["type"] in ("model_type", "model_attributes_type"):
        known = sorted(set(_known_keys(model, location)))
        return UserError(f"{dotted!r} is a group of settings", place, f"Its keys: {', '.join(known)}")
    if error["type"] in ("missing", "union_tag_not_found"):
        tag = str(context.get("discriminator", "")).strip("'")
        return UserError(f"{'.'.join(filter(None, [dotted, tag]))!r} is missing", place, "Add it")
    same = [e["msg"] for e in errors if _strip_tags(list(e["loc"]), data) == plain]
    message = " or ".join(dict.fromkeys(same)).removeprefix("Value error, ")
    return UserError(f"{dotted}: {message}" if dotted else message, place)


def _strip_tags(location: list[Key], data: Any) -> list[Key]:
    """Return a pydantic error location without the parts that pydantic adds: union tags and `[key]`.

    Those parts do not exist in the data. The last part of the location is kept, because it may be a missing
    key.
    """
    kept: list[Key] = []
    for index, part in enumerate(location):
        found = isinstance(data, dict) and part in data
        found = found or (isinstance(data, list) and isinstance(part, int) and part < len(data))
        if found:
            data = data[part]
        # Users never write the tag `plugin` themselves.
        is_added = part in ("[key]", "plugin") or str(part).startswith("tagged-union[")
        last_of_group = index == len(location) - 1 and isinstance(data, dict) and not is_added
        if found or last_of_group:
            kept.append(part)
    return kept


def _line(node: yaml.Node | None, location: list[Key]) -> int:
    """Return the 1-based line number of the deepest key of a location that exists in the file."""
    line = 1
    for part in location:
        child = _child(node, part)
        if child is None:
            break
        key, node = child
        line = key.start_mark.line + 1
    return line


def _is_written(node: yaml.Node | None, location: list[Key]) -> bool:
    """Return whether the YAML file has a value at a location."""
    for part in location:
        if (child := _child(node, part)) is None:
            return False
        node = child[1]
    return True


def _child(node: yaml.Node | None, part: Key) -> tuple[yaml.Node, yaml.Node] | None:
    if isinstance(node, yaml.MappingNode):
        # Search backwards, because merged keys (`<<: *other`) come before the mapping's own keys.
        return next(((k, v) for k, v in reversed(node.value) if k.value == str(part)), None)
    if isinstance(node, yaml.SequenceNode) and isinstance(part, int) and part < len(node.value):
        return node.value[part], node.value[part]
    return None


def _known_keys(model: type[BaseModel], location: list[Key]) -> list[str]:
    """Return the field names allowed in the nested section of a model to which the keys in `location` lead.

    If the section is a union of several models, the fields of all that are valid there are returned.
    """
    models = [model]
    for part in location:
        fields = [m.model_fields[str(part)].annotation for m in models if str(part) in m.model_fields]
        found = [found for field in fields for found in _models_in(field)]
        # Mapping keys and union tags are not fields. Keep the current models, or only the tagged one.
        models = found or [m for m in models if _has_tag(m, part)] or models
    return [name for m in models for name in m.model_fields]


def _find_key_in_other_sections(model: type[BaseModel], dotted: str) -> list[str]:
    """Return the dotted keys in other sections that have the same last part as a misplaced key.

    Only the candidates that share the longest prefix with `dotted` are returned.
    """
    here = tuple(dotted.split("."))
    places = list(dict.fromkeys(_find_key_paths(model, here[-1])))
    if any(
        fnmatch(dotted, ".".join(place).replace("<name>", "*")) for place in places if len(place) == len(here)
    ):
        return []  # The key is in the right section, but belongs to another `kind`.
    pairs = [zip(place, here, strict=False) for place in places]
    shared = [len(list(takewhile(lambda pair: pair[0] == pair[1], both))) for both in pairs]
    return [".".join(place) for place, n in zip(places, shared, strict=True) if n == max(shared)]


def _find_meant_keys(model: type[BaseModel], data: dict[str, Any], dotted: str) -> list[str]:
    """Return the valid dotted keys that an unknown key may mean, if it is misspelt or lacks parent keys."""
    typed, keys = dotted.split("."), list(dict.fromkeys(_list_keys(model, data)))
    if any(_find_key_paths(model, typed[-1])):  # The last part is spelt correctly.
        keys = [key for key in keys if key[-1] == typed[-1]]

    def has_typed_parts(key: tuple[str, ...], similarity: float) -> bool:
        """Return whether a valid key matches the dotted key that the user typed, which may omit parent keys.

        The last parts of both must match, and the user's other parts must occur in `key` in order. Two parts
        match if their `difflib` ratio is at least `similarity`.
        """
        groups = iter(key[:-1])
        return _is_similar(typed[-1], key[-1], similarity) and all(
            any(_is_similar(part, group, similarity) for group in groups) for part in typed[:-1]
        )

    exact = [key for key in keys if has_typed_parts(key, 1)]
    similar = [key for key in keys if has_typed_parts(key, 0.8)]
    found = exact or [key for key in similar if len(key) == len(typed)] or similar
    found = found or [key for key in keys if key[-1] == typed[-1]]
    # Prefer sections that the user has written. An omitted section is often unused, such as the training
    # settings of a pretrained component.
    written = [key for key in found if _has_group(data, key[:-1])]
    return [".".join(key) for key in written or found]


def _has_group(data: Any, location: tuple[str, ...]) -> bool:
    for part in location:
        data = data.get(part) if isinstance(data, dict) else None
    return isinstance(data, dict)


def _is_similar(one: str, other: str, least: float) -> bool:
    return one == other or (least < 1 and difflib.SequenceMatcher(None, one, other).ratio() >= least)


def _list_keys(annotation: Any, value: Any, groups: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the path of every key that is valid for a value of a given type.

    The paths include the value's own dictionary keys, and only the union members that its `kind` selects. A
    null section has no keys.
    """
    if isinstance(value, BaseModel):
        annotation, value = type(value), dict(value)
    if not isinstance(value, dict):
        return
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        for name, field in annotation.model_fields.items():
            yield (*groups, name)
            default = {} if field.is_required() else field.default
            yield from _list_keys(field.annotation, value.get(name, default), (*groups, name))
    elif get_origin(annotation) is dict:
        for name, one in value.items():
            yield (*groups, str(name))
            yield from _list_keys(get_args(annotation)[1], one, (*groups, str(name)))
    else:
        options = get_args(annotation)
        tags = [one for one in value.values() if isinstance(one, str)]
        tagged = [one for one in options if any(_has_tag(m, tag) for m in _models_in(one) for tag in tags)]
        for option in tagged or options:
            yield from _list_keys(option, value, groups)


def _find_key_paths(annotation: Any, name: str, groups: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield the path of every field called `name` in a model and in its nested models."""
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        for key, field in annotation.model_fields.items():
            if key == name:
                yield (*groups, key)
            yield from _find_key_paths(field.annotation, name, (*groups, key))
        return
    inner = (*groups, "<name>") if get_origin(annotation) is dict else groups
    for argument in get_args(annotation):
        yield from _find_key_paths(argument, name, inner)


def _has_tag(model: type[BaseModel], tag: Key) -> bool:
    return any(get_args(field.annotation) == (tag,) for field in model.model_fields.values())


def _models_in(annotation: Any) -> list[type[BaseModel]]:
    if isinstance(annotation, type) and issubclass(annotation, BaseModel):
        return [annotation]
    return [found for argument in get_args(annotation) for found in _models_in(argument)]
