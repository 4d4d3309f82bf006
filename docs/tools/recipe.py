"""Generate the reference page of the recipe keys from the recipe's JSON Schema."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import yaml

from docs.tools.markdown import anchor, page, prose, table
from nextscale.jobs.curate.scores.builtin_settings import BUILTINS, PREFIX
from nextscale.jobs.recipe.schema import TAGS, Schema

INTRODUCTION = """\
A recipe is the YAML configuration file of a project; the shipped ones are in
[pipelines/recipes](../../pipelines/recipes). Override any key with `--set`, as in
`nextscale demo --set stages.sft.steps=20`; each recipe has its own names for stages. An unknown
key is an error. `NAME` stands for a name of your choice, and `{}` for a section with its own defaults. The
defaults are those of a new home and a recipe of your own. A shipped recipe sets many keys itself, and
`nextscale recipe` prints the values that apply to you. "Paper" means NextFlow (arXiv 2601.02204); for
other terms, see the [glossary](glossary.md)."""

COMMON = {
    "data": "sources.t2i.uri sources.t2i.caption_key vlm.kind vlm.model",
    "curation": "curation.t2i.filters.min_side curation.t2i.filters.min_sharpness "
    "curation.t2i.filters.max_border curation.t2i.filters.max_frame curation.t2i.duplicates.max_distance "
    "curation.t2i.captions.fallback",
    "resolution and tokenizer": "levels.NAME.schedule tokenizer.pretrained tokenizer.preset "
    "tokenizer.pixel.steps",
    "model": "model.pretrained model.preset replay.share",
    "training": "stages.NAME.level stages.NAME.mixture stages.NAME.steps stages.NAME.learning_rate "
    "stages.NAME.packs_per_step stages.NAME.workers stages.NAME.lora stages.NAME.checkpoint_every "
    "stages.NAME.packing.max_tokens stages.NAME.packing.held_out",
    "evaluation": "evaluation.stages evaluation.prompts evaluation.sampling.guidance metrics",
}
"""The recipe keys that most projects need, as a space-separated string for each topic."""

EDITORS = """\
## Autocompletion in an editor (JSON Schema)

[recipe.schema.json](../../pipelines/recipes/recipe.schema.json) has the same keys. The shipped recipes name
it in their first line, which editors with the YAML language server read, such as VS Code with the YAML
extension. For a recipe in another folder, run `nextscale schema > recipe.schema.json` there, and keep or add
that line:

```yaml
# yaml-language-server: $schema=recipe.schema.json
```

The schema checks names, types and ranges. Rules between keys are checked when a command reads the recipe."""

TOP = "Top-level keys"

_COLUMNS = ("key", "type", "default", "meaning")
_Row = tuple[str, str, str, str]
"""A row in a table of recipe keys: the key, its type, its default and its meaning."""

_LIMITS = {"minimum": "≥", "exclusiveMinimum": ">", "maximum": "≤", "exclusiveMaximum": "<"}


def undescribed(schema: Schema) -> list[str]:
    """Return the schema's sections and keys that have no description, as `Class` and `Class.key`."""
    missing = []
    for section in (schema, *schema["$defs"].values()):
        if "properties" in section:
            keys = {f"{section['title']}.{name}": key for name, key in section["properties"].items()}
            named = {section["title"]: section} | keys
            missing += [name for name, one in named.items() if not one.get("description")]
    return missing


def recipe_page(schema: Schema) -> str:
    """Return the Markdown page that documents every recipe key, with one table per section.

    A section that occurs at several paths is documented under the first.
    """
    sections = _Sections(_merge_mixes(schema))
    common = ((topic, ", ".join(map(sections.link, keys.split()))) for topic, keys in COMMON.items())
    first = ["## The keys that most projects need", table(("topic", "keys"), common)]
    return page(["# Recipe keys", INTRODUCTION, *first, EDITORS, *sections.blocks()])


def _merge_mixes(schema: Schema) -> Schema:
    """Return a copy of the schema with one section for the mixes of all families, whose keys are the same."""
    first, *others = (
        name for name, one in schema["$defs"].items() if "properties" in one and _tag(one) == ("kind", "mix")
    )
    text = json.dumps(schema)
    for name in others:
        text = text.replace(f'"#/$defs/{name}"', f'"#/$defs/{first}"')
    merged: Schema = json.loads(text)
    parts = merged["$defs"][first]["properties"]["parts"]
    parts.pop("patternProperties", None)
    parts["additionalProperties"] = {"type": "source of the same family"}
    return merged


def _describe_limits(target: str) -> str:
    """Return a sentence with the `min` and `max` that a built-in score has if the recipe sets neither."""
    limits = BUILTINS[target.removeprefix(PREFIX)].choose_limits({})().model_dump(exclude_none=True)
    listed = " and ".join(f"`{name}: {value:g}`" for name, value in limits.items())
    return f"With the default options, the score itself defaults to {listed}."


class _Sections:
    def __init__(self, schema: Schema) -> None:
        self._root = schema
        self._defined = {
            f"#/$defs/{name}": one for name, one in schema["$defs"].items() if "properties" in one
        }
        self._headings: dict[str, str] = {}
        self._paths: dict[str, list[str]] = defaultdict(list)
        self._first_heading: dict[_Row, str] = {}
        self._place(schema, "")

    def blocks(self) -> Iterator[str]:
        yield from (f"## {TOP}", table(_COLUMNS, self._rows(self._root)))
        for reference, heading in self._headings.items():
            section = self._defined[reference]
            level = "##" if re.fullmatch(r"\w+(\.NAME)?( \(.*)?", heading) else "###"
            yield from (f"{level} `{heading}`", prose(section.get("description", "")))
            if target := re.search(r"\(target: (.*)\)", heading):
                yield _describe_limits(target[1])
            if others := list(dict.fromkeys(self._paths[reference]))[1:]:
                yield f"Also at {', '.join(f'`{path}`' for path in others)}."
            yield from self._keys(section, heading)

    def link(self, path: str) -> str:
        """Return a Markdown link to the first section that documents the key at a dotted path."""
        parent, _, name = path.rpartition(".")
        headings = [TOP] if not parent and name in self._root["properties"] else []
        headings += [
            heading
            for reference, heading in self._headings.items()
            if parent in self._paths[reference] and name in self._defined[reference]["properties"]
        ]
        if not headings:
            raise ValueError(f"there is no key {path}")
        return f"[`{path}`](#{anchor(headings[0])})"

    def _place(self, section: Schema, path: str) -> None:
        """Assign a heading to every section nested in this one that has none yet, and record its paths."""
        found = [
            place
            for name, key in section["properties"].items()
            for place in self._held(key, f"{path}.{name}".lstrip("."))
        ]
        for reference, where in found:
            # The parts of a mix are sources again, so their paths would only repeat.
            if ".parts." not in where:
                self._paths[reference].append(where)
            if reference not in self._headings:
                tag = _tag(self._defined[reference])
                heading = f"{where} ({tag[0]}: {tag[1]})" if tag else where
                # The alternatives of a union without a tag differ in their keys.
                if not tag and heading in self._headings.values():
                    heading += f" ({next(iter(self._defined[reference]['properties']))})"
                self._add(reference, where, heading)
        for rule in section.get("allOf", ()):
            target = rule["if"]["properties"]["target"]["const"]
            reference = rule["then"]["properties"]["options"]["$ref"]
            self._add(reference, f"{path}.options", f"{path}.options (target: {target})")

    def _add(self, reference: str, path: str, heading: str) -> None:
        assert heading not in self._headings.values(), f"two sections at {heading} need a tag"
        self._headings[reference] = heading
        self._place(self._defined[reference], path)

    def _held(self, node: Schema, path: str) -> Iterator[tuple[str, str]]:
        """Yield the `$ref` and dotted path of each section that a type holds, also inside unions and maps."""
        if node.get("$ref") in self._defined:
            yield node["$ref"], path
        for choice in (*node.get("anyOf", ()), *node.get("allOf", ())):
            yield from self._held(choice, path)
        if values := _values(node):
            yield from self._held(values, f"{path}.NAME")

    def _keys(self, section: Schema, heading: str) -> Iterator[str]:
        """Yield Markdown for a section's keys: links to keys documented earlier, and a table of the rest."""
        rows = self._rows(section)
        by_heading: dict[str, list[_Row]] = defaultdict(list)
        for row in rows:
            by_heading[self._first_heading.setdefault(row, heading)].append(row)
        for earlier, shared in by_heading.items():
            # Repeat a single shared row, because a link to it would be no shorter.
            if earlier != heading and len(shared) > 1:
                names = (name + " (required)" * (default == "required") for name, _, default, _ in shared)
                yield f"As in [`{earlier}`](#{anchor(earlier)}): {', '.join(names)}."
                rows = [row for row in rows if row not in shared]
        yield table(_COLUMNS, rows)

    def _rows(self, section: Schema) -> list[_Row]:
        return [
            (f"`{name}`", self._type(key), _default(key), prose(key.get("description", "")))
            for name, key in section["properties"].items()
            if name not in TAGS
        ]

    def _type(self, node: Schema) -> str:
        if "allOf" in node:
            return self._type(node["allOf"][0])
        if "anyOf" in node:
            return ", ".join(dict.fromkeys(map(self._type, node["anyOf"])))
        if section := self._defined.get(node.get("$ref", "")):
            tag = _tag(section)
            return f"[{tag[1] if tag else 'section'}](#{anchor(self._headings[node['$ref']])})"
        if "enum" in node or "const" in node:
            return ", ".join(map(_code, node.get("enum") or [node["const"]]))
        if node.get("type") == "array":
            items = node.get("items") or {"anyOf": node.get("prefixItems", [{}])}
            return f"list of {self._enclosed(items)}"
        if node.get("type") == "object":
            keys = node.get("propertyNames", {})
            names = f" from {self._enclosed(keys)}" if "enum" in keys else ""
            return f"map{names} to {self._enclosed(_values(node))}"
        limits = [f"{sign}\N{NO-BREAK SPACE}{node[name]}" for name, sign in _LIMITS.items() if name in node]
        return " ".join([node.get("type", "any"), " and ".join(limits)]).strip()

    def _enclosed(self, node: Schema) -> str:
        text = self._type(node)
        return f"({text})" if ", " in text else text


def _values(node: Schema) -> Schema:
    """Return the schema of a map's values, or an empty schema if the node is not a map."""
    found = next(iter(node.get("patternProperties", {}).values()), node.get("additionalProperties"))
    return found if isinstance(found, dict) else {}


def _tag(section: Schema) -> tuple[str, str] | None:
    """Return the name and values of the discriminator key that selects a section, or None if it has none."""
    keys = section["properties"]
    values = {name: keys[name].get("enum") or [keys[name]["const"]] for name in TAGS if name in keys}
    return next(((name, ", ".join(values[name])) for name in values), None)


def _default(key: Schema) -> str:
    return _code(key["default"]) if "default" in key else "required"


def _code(value: Any) -> str:
    text = yaml.safe_dump([value], default_flow_style=True, sort_keys=False, width=10**6, allow_unicode=True)
    return f"`{text.strip()[1:-1]}`"
