"""Generate the JSON Schema of a recipe, using the docstrings of its keys as their descriptions.

Only this module parses docstrings from the source, so that loading a recipe stays fast.
"""

from __future__ import annotations

import ast
import inspect
import json
import sys
from collections import defaultdict
from functools import cache, cached_property
from itertools import pairwise
from typing import Any

from pydantic import BaseModel
from pydantic.json_schema import GenerateJsonSchema, models_json_schema
from pydantic_core import core_schema

from nextscale.infra.config.section import TAGS, default_to_json
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.curate.scores.builtin_settings import BUILTINS, PREFIX
from nextscale.jobs.recipe import Recipe
from nextscale.model.transformer import config

Schema = dict[str, Any]

_IMPLIED_TAGS = ("folder", "plugin", "residual")
"""The discriminator values that a recipe may omit, because they are the default choice."""


def recipe_schema(recipe: type[BaseModel] = Recipe) -> Schema:
    """Return the JSON Schema of a recipe, with each key's type, limits, default and description.

    The nested sections are in `$defs`.
    """
    sections = [recipe, *BUILTINS.values()]
    references, schema = models_json_schema(
        [(section, "validation") for section in sections], schema_generator=_SchemaGenerator
    )
    schema["$defs"]["Score"]["allOf"] = [
        {
            "if": {"properties": {"target": {"const": PREFIX + name}}, "required": ["target"]},
            "then": {"properties": {"options": references[options, "validation"]}},
        }
        for name, options in BUILTINS.items()
    ]
    root = schema["$defs"].pop(recipe.__name__)
    # Pydantic's order of the definitions depends on which sections were imported first.
    return {
        "$schema": _SchemaGenerator.schema_dialect,
        **root,
        "$defs": dict(sorted(schema["$defs"].items())),
    }


def editor_schema() -> Schema:
    """Return the recipe's JSON Schema, relaxed for validating YAML files in an editor.

    No key is required, because it may come from an included recipe or a pretrained model. Scalars may have
    the types that an editor's YAML parser gives them, which differ from ours.
    """
    schema = recipe_schema()
    for section in (schema, *schema["$defs"].values()):
        section.pop("required", None)
    _accept_yaml_scalars(schema)
    return schema


def _accept_yaml_scalars(node: Any) -> None:
    """Modify a schema in place so that string keys accept numbers, and numeric keys accept `50_000`.

    YAML 1.2 parses the level name `256` as a number and `50_000` as a string, but a recipe allows both.
    """
    if isinstance(node, list):
        for child in node:
            _accept_yaml_scalars(child)
    if not isinstance(node, dict):
        return
    _accept_yaml_scalars([child for key, child in node.items() if key not in ("default", "propertyNames")])
    if node.get("type") in ("integer", "number"):
        node |= {"type": [node["type"], "string"], "pattern": r"^-?\d+(_\d+)+(\.\d+)?$"}
    elif node.get("type") == "string" and node.keys().isdisjoint({"enum", "const"}):
        node["type"] = ["string", "number"]


class _SchemaGenerator(GenerateJsonSchema):
    @cached_property
    def _generic(self) -> dict[str, int]:
        return {}

    def sort(self, value: Schema, parent_key: str | None = None) -> Schema:  # noqa: ARG002
        """Return the schema unsorted, so that keys stay in the order of their declaration."""
        return value

    def field_title_should_be_set(self, schema: Any) -> bool:  # noqa: ARG002
        return False

    def tagged_union_schema(self, schema: core_schema.TaggedUnionSchema) -> Schema:
        """Build the schema of a tagged union, requiring the discriminator key unless it is implied.

        The key has a default within its own section, but a recipe must state it to select that section.
        """
        choices: list[Schema] = []
        for tag, choice in schema["choices"].items():
            section = self.generate_inner(choice)
            tagged = {"allOf": [section, {"required": [schema["discriminator"]]}]}
            if tagged not in choices:  # One section may have several tags.
                choices.append(section if tag in _IMPLIED_TAGS else tagged)
        return {"anyOf": choices}

    def model_schema(self, schema: core_schema.ModelSchema) -> Schema:
        found, section = super().model_schema(schema), schema["cls"]
        found["title"] = section.__name__.partition("[")[0]
        if summary := _summary(section):
            found["description"] = summary
        # A default may depend on the keys before it.
        defaults: dict[str, Any] = defaultdict(str)
        for name, field in section.model_fields.items():
            key = found["properties"][name]
            if description := _description(section, name):
                key["description"] = description
            if not field.is_required():
                defaults[name] = field.get_default(call_default_factory=True, validated_data=defaults)
                key["default"] = default_to_json(defaults[name])
        return found

    def get_defs_ref(self, core_mode_ref: Any) -> Any:
        """Return a definition's reference, with a generic section's type arguments replaced by a number.

        The full name of a generic section is hundreds of characters long.
        """
        reference, mode = core_mode_ref
        name, bracket, _ = reference.partition("[")
        if bracket:
            reference = f"{name}{self._generic.setdefault(reference, len(self._generic) + 1)}"
        return super().get_defs_ref((reference, mode))


def _description(section: type[BaseModel], name: str) -> str | None:
    """Return the description of a recipe key, or None if it has none.

    The description is the key's docstring, which may come from a base class or from `TransformerConfig`.
    Otherwise it is the docstring of the section that the key holds or selects.
    """
    for base in section.__mro__[: section.__mro__.index(BaseModel)]:
        if text := _docstrings(base.__module__).get((base.__name__, name)):
            return text
    if section is Model and (text := _docstrings(config.__name__).get(("TransformerConfig", name))):
        default = json.dumps(getattr(config.TransformerConfig, name))
        return f"{text} null: as the model to start from, or else {default}."
    held = section if name in TAGS else section.model_fields[name].annotation
    return _summary(held) if isinstance(held, type) and issubclass(held, BaseModel) else None


def _summary(section: type[BaseModel]) -> str:
    origin = section.__pydantic_generic_metadata__["origin"] or section
    return " ".join((origin.__doc__ or "").split())


@cache
def _docstrings(module: str) -> dict[tuple[str, str], str]:
    """Return a module's attribute docstrings, each joined into one line, by (class name, attribute name)."""
    found = {}
    tree = ast.parse(inspect.getsource(sys.modules[module]))
    for owner in (node for node in tree.body if isinstance(node, ast.ClassDef)):
        for lines in pairwise(owner.body):
            match lines:
                case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                    found[owner.name, name] = " ".join(text.split())
    return found
