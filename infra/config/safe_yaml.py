"""Parse untrusted YAML, checking limits on size and nesting before any value is constructed.

Scalars are read as strings, so that the type of the setting, and not YAML's rules, decides what they mean.
"""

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
"""The maximum size of a YAML file in bytes, and of its keys and values after expanding all aliases."""

MAX_VALUES = 200_000
"""The maximum number of keys, values, mappings and lists in a YAML file, after expanding all aliases."""

MAX_DEPTH = 32
"""The maximum nesting depth of mappings and lists in a YAML file."""

_SMALL = 30_000
"""The maximum length of a YAML text that is parsed again in pure Python if the fast parser rejects it.

The Python parser reads this many characters in a second.
"""


LITERAL = re.compile(r"(-?(0|[1-9][0-9]{0,99})(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?|[Tt]rue|[Ff]alse)\Z")
"""The pattern of unquoted scalars that are read as numbers or booleans where no type is declared.

It follows JSON's rules, which have fewer surprises than YAML's.
"""


class Unquoted(str):
    """A YAML string that was written without quotes and looks like a number or a boolean (`LITERAL`)."""


class LimitError(yaml.MarkedYAMLError):
    """The YAML is valid, but it is too large or too deeply nested."""


class _AsTyped(yaml.constructor.SafeConstructor, yaml.resolver.Resolver):
    """A YAML constructor that keeps every scalar as a string, except that null values become None.

    YAML's own rules would read `off` as 0 where a number is expected, `4:1` as 241 and `0100` as 64.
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
        # An explicit tag may not fit its value, as in `!!int many`.
        except (ValueError, LookupError, AttributeError, TypeError) as error:
            problem = f"not a value of the type {node.tag.rpartition(':')[2]}"
            raise ConstructorError(problem=problem, problem_mark=node.start_mark) from error


class _Loader(_AsTyped, yaml.SafeLoader):
    pass


class _Dumper(yaml.SafeDumper):
    pass


_FastDumper: Any = type("_FastDumper", (getattr(yaml, "CSafeDumper", yaml.SafeDumper),), {})
for _dumper in (_Dumper, _FastDumper):
    _dumper.add_implicit_resolver("tag:yaml.org,2002:float", LITERAL, list("-0123456789"))

_LibYaml: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_FastLoader: Any = type("_FastLoader", (_AsTyped, _LibYaml), {})


def compose(text: str) -> yaml.Node | None:
    """Parse YAML into a tree of nodes, which have line numbers. Return None for an empty document.

    Raises:
        yaml.MarkedYAMLError: the YAML is invalid, or exceeds a limit (`LimitError`).
    """
    if found := Reader.NON_PRINTABLE.search(text):
        mark = yaml.Mark("", found.start(), text.count("\n", 0, found.start()), 0, None, 0)
        raise yaml.MarkedYAMLError(problem=f"control character U+{ord(found[0]):04X}", problem_mark=mark)
    try:
        return _compose(text, _FastLoader)
    except yaml.YAMLError as error:
        if isinstance(error, LimitError) or len(text) > _SMALL:
            raise
    return _compose(text, _Loader)  # The Python parser accepts slightly more, and has better errors.


def construct(node: yaml.Node | None) -> Any:
    """Convert a tree of YAML nodes to dictionaries, lists and strings, without guessing scalar types.

    As a side effect, keys that a mapping merges with `<<` are added to its node.

    Raises:
        yaml.MarkedYAMLError: a key or a tag is not valid.
    """
    return _Loader("").construct_document(node) if node else None


def convert_unquoted(values: Any) -> Any:
    """Convert the `Unquoted` strings in nested values from `construct` to numbers and booleans.

    Use this for values whose types no pydantic model declares, such as a plug-in's options.
    """
    if isinstance(values, dict):
        return {key: convert_unquoted(value) for key, value in values.items()}
    if isinstance(values, list | tuple):
        return [convert_unquoted(value) for value in values]
    return json.loads(values.lower()) if isinstance(values, Unquoted) else values


def copy_values(values: Any) -> Any:
    """Copy nested dictionaries and lists, and share their scalars. This is much faster than `deepcopy`."""
    if isinstance(values, dict):
        return {key: copy_values(value) for key, value in values.items()}
    return [copy_values(value) for value in values] if isinstance(values, list) else values


def dump(values: Any, allow_unicode: bool) -> str:
    """Serialise values as YAML in their key order, quoting strings that look like numbers or booleans."""
    # libyaml is faster, but escapes emoji and refuses lone surrogates, so it gets only printable ASCII.
    dumper = _Dumper if "\\" in ascii(values) or not isinstance(values, dict) else _FastDumper
    return yaml.dump(values, Dumper=dumper, sort_keys=False, allow_unicode=allow_unicode)


def load_stored(stored: bytes) -> Any:
    """Load a YAML file that nextscale wrote, like `yaml.safe_load` but with limits and ten times as fast."""
    try:
        _check_limits(stored, _LibYaml)
        return yaml.load(stored, _LibYaml)
    except yaml.scanner.ScannerError:  # libyaml refuses some escapes, such as a lone surrogate.
        _check_limits(stored, yaml.SafeLoader)
        return yaml.safe_load(stored)


def _compose(text: str, loader: Any) -> yaml.Node | None:
    _check_limits(text, loader)
    node: yaml.Node | None = yaml.compose(text, loader)
    return node


@dataclass
class _Extent:
    """The size of a YAML value after expanding all aliases: its values, characters and nesting depth."""

    values: int = 1
    characters: int = 0
    depth: int = 0


def _check_limits(text: str | bytes, loader: Any) -> None:
    """Raise a `LimitError` if a YAML document is too large or too deep, or has a recursive alias.

    This reads only the parser's events, which involves no recursion and does not expand aliases.
    """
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
        if problem := _describe_exceeded_limit(total):
            raise LimitError(problem=problem, problem_mark=mark)


def _describe_exceeded_limit(total: _Extent) -> str | None:
    if total.depth > MAX_DEPTH:
        return f"nested deeper than {MAX_DEPTH} levels"
    if total.values > MAX_VALUES:
        return f"more than {MAX_VALUES:,} values, with aliases expanded"
    if total.characters > MAX_BYTES:
        return f"more than {MAX_BYTES:,} characters, with aliases expanded"
    return None
