"""Parse untrusted YAML within limits of size and nesting, which are checked before anything is built."""

from __future__ import annotations

import json
import re
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any

import yaml
from yaml.constructor import ConstructorError
from yaml.reader import Reader

MAX_BYTES = 8_000_000
"""Of a file, and of its keys and values with every alias written out."""

MAX_VALUES = 200_000
"""Keys, values and groups, with every alias written out."""

MAX_DEPTH = 32
"""Groups and lists within each other."""

_SMALL = 30_000
"""Characters that the parser written in Python reads within a second."""


LITERAL = re.compile(r"(-?(0|[1-9][0-9]{0,99})(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?|[Tt]rue|[Ff]alse)\Z")
"""What is a number or a switch where no model says so: JSON's rules, which hold fewer surprises."""


class Unquoted(str):
    """A text that was typed without quotes and matches `LITERAL`."""


class LimitError(yaml.MarkedYAMLError):
    """Valid YAML that is too large or too deep."""


class _AsTyped(yaml.constructor.SafeConstructor, yaml.resolver.Resolver):
    """Reads keys and values as the text that was typed; only the values `null` and `~` mean nothing.

    YAML's own rules would make `off` 0 where a number is expected, `4:1` 241 and `0100` 64.
    """

    yaml_implicit_resolvers = {  # noqa: RUF012
        first: [(tag, form) for tag, form in forms if tag.endswith((":null", ":merge"))]
        for first, forms in yaml.SafeLoader.yaml_implicit_resolvers.items()
    }

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        self.flatten_mapping(node)
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode):
                key.tag = self.DEFAULT_SCALAR_TAG
        return super().construct_mapping(node, deep)

    def construct_scalar(self, node: yaml.ScalarNode | yaml.MappingNode) -> str:
        text = super().construct_scalar(node)
        return Unquoted(text) if not getattr(node, "style", None) and LITERAL.match(text) else text

    def construct_object(self, node: yaml.Node, deep: bool = False) -> Any:
        try:
            return super().construct_object(node, deep)
        except (ValueError, LookupError, AttributeError, TypeError) as error:  # such as `!!int many`
            problem = f"not a value of the type {node.tag.rpartition(':')[2]}"
            raise ConstructorError(problem=problem, problem_mark=node.start_mark) from error


class _Loader(_AsTyped, yaml.SafeLoader):
    pass


class _Dumper(yaml.SafeDumper):
    pass


_Dumper.add_implicit_resolver("tag:yaml.org,2002:float", LITERAL, list("-0123456789"))

_LibYaml: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_FastLoader: Any = type("_FastLoader", (_AsTyped, _LibYaml), {})


def compose(text: str) -> yaml.Node | None:
    """A document as nodes, which have line numbers; None if it is empty.

    Raises:
        yaml.MarkedYAMLError: it is not valid, or a `LimitError`.
    """
    if found := Reader.NON_PRINTABLE.search(text):
        mark = yaml.Mark("", found.start(), text.count("\n", 0, found.start()), 0, None, 0)
        raise yaml.MarkedYAMLError(problem=f"control character U+{ord(found[0]):04X}", problem_mark=mark)
    try:
        return _compose(text, _FastLoader)
    except yaml.YAMLError as error:
        if isinstance(error, LimitError) or len(text) > _SMALL:
            raise
    return _compose(text, _Loader)  # accepts a little more than libyaml, and explains itself better


def construct(node: yaml.Node | None) -> Any:
    """The plain values of nodes, as typed. Keys that they merge (`<<`) are added to the nodes.

    Raises:
        yaml.MarkedYAMLError: a key or a tag is not valid.
    """
    return _Loader("").construct_document(node) if node else None


def with_types(values: Any) -> Any:
    """Constructed values that no model has types for, with numbers and switches where they had no quotes."""
    if isinstance(values, dict):
        return {key: with_types(value) for key, value in values.items()}
    if isinstance(values, list | tuple):
        return [with_types(value) for value in values]
    return json.loads(values.lower()) if isinstance(values, Unquoted) else values


def dump(values: Any, allow_unicode: bool) -> str:
    """Like `yaml.safe_dump`, in the given order, with quotes around every text that matches `LITERAL`."""
    return yaml.dump(values, Dumper=_Dumper, sort_keys=False, allow_unicode=allow_unicode)


def load_stored(stored: bytes) -> Any:
    """Like `yaml.safe_load`, for files that nextscale wrote, but ten times as fast."""
    try:
        _check_limits(stored, _LibYaml)
        return yaml.load(stored, _LibYaml)
    except yaml.scanner.ScannerError:  # such as the escape of a lone surrogate
        _check_limits(stored, yaml.SafeLoader)
        return yaml.safe_load(stored)


def _compose(text: str, loader: Any) -> yaml.Node | None:
    _check_limits(text, loader)
    node: yaml.Node | None = yaml.compose(text, loader)
    return node


@dataclass
class _Extent:
    """How much a value holds with every alias written out."""

    values: int = 1
    characters: int = 0
    depth: int = 0


def _check_limits(text: str | bytes, loader: Any) -> None:
    """Go through the parser's events, which neither recurse nor follow aliases."""
    anchored: dict[str | None, _Extent] = {}
    groups, total = [_Extent(0)], _Extent(0)
    for event in yaml.parse(text, loader):
        mark: Any = event.start_mark
        if isinstance(event, yaml.CollectionStartEvent):
            groups.append(anchored.setdefault(event.anchor, _Extent()) if event.anchor else _Extent())
            extent = _Extent(0)
        elif isinstance(event, yaml.CollectionEndEvent):
            extent = groups.pop()
            extent.depth += 1
        elif isinstance(event, yaml.ScalarEvent):
            extent = anchored[event.anchor] = _Extent(1, len(event.value))
        elif isinstance(event, yaml.AliasEvent):
            extent = anchored.get(event.anchor, _Extent())
            if any(extent is group for group in groups):
                raise LimitError(problem=f"*{event.anchor} refers to itself", problem_mark=mark)
        else:
            continue
        group = groups[-1]
        group.values += extent.values
        group.characters += extent.characters
        group.depth = max(group.depth, extent.depth)
        if not isinstance(event, yaml.CollectionEndEvent):
            total.values += extent.values or 1
            total.characters += extent.characters
        total.depth = len(groups) - 1 + group.depth
        if problem := _excess(total):
            raise LimitError(problem=problem, problem_mark=mark)


def _excess(total: _Extent) -> str | None:
    if total.depth > MAX_DEPTH:
        return f"nested deeper than {MAX_DEPTH} levels"
    if total.values > MAX_VALUES:
        return f"more than {MAX_VALUES:,} values, with aliases expanded"
    if total.characters > MAX_BYTES:
        return f"more than {MAX_BYTES:,} characters, with aliases expanded"
    return None
