"""Generate the reference page of the filter rules from each family's `rules.py` and its settings."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec

from pydantic import BaseModel

from docs.tools.markdown import page
from nextscale.infra.config.section import Section
from nextscale.infra.config.yaml_model import _models_in
from nextscale.infra.families import FAMILIES, import_family_module
from nextscale.jobs.curate.pictures.rules import RULES as IMAGE_RULES
from nextscale.jobs.curate.rules import Rule
from nextscale.jobs.recipe import Curation

INTRODUCTION = """\
A record is rejected for the first rule that it breaks. A setting's full key is its heading and its name, as
in `--set curation.t2i.filters.min_side=256`. A shipped recipe or an [older home](upgrading.md#defaults) may
replace these defaults, and `nextscale recipe curation` prints the values that apply to you. Other reasons
are on the page of [their step](index.md#the-pipeline)."""

_HEADER = "| reason | what is measured | setting: default |\n|---|---|---|"


def rules_page() -> str:
    """Return the Markdown page with a table for each recipe section that holds the thresholds of rules."""
    blocks = ["# Filter rules", INTRODUCTION]
    for family in FAMILIES:
        if tables := list(_format_tables(family)):
            blocks += [f"## `{family}`", *tables]
    return page(blocks)


def list_rule_sets(family: str) -> list[tuple[Rule, ...]]:
    """Return the tuples of rules that a family's `rules.py` declares, and the rules for all images."""
    if not find_spec(f"nextscale.jobs.curate.{family}.rules"):
        return [IMAGE_RULES]
    values = list(vars(import_family_module(family, "rules")).values())
    values += [one for value in values if isinstance(value, dict) for one in value.values()]
    found = [value for value in values if isinstance(value, tuple) and value and isinstance(value[0], Rule)]
    return [*found, IMAGE_RULES]


def _format_tables(family: str) -> Iterator[str]:
    """Yield a heading and a table for each section of a family that has all settings of a rule set."""
    if family not in Curation.model_fields:
        return
    for path, defaults in _walk_sections(Curation, family, "curation"):
        keys = type(defaults).model_fields
        fitting = [rules for rules in list_rule_sets(family) if all(rule.setting in keys for rule in rules)]
        # A longer set may include a shorter one, and then has the order in which the rules apply.
        fitting.sort(key=len, reverse=True)
        if rows := dict.fromkeys(rule.describe(defaults) for rules in fitting for rule in rules):
            mode = getattr(defaults, "mode", None)
            yield f"### `{path}`" + (f", with `mode: {mode}`" if mode else "")
            yield "\n".join([_HEADER, *rows])


def _walk_sections(parent: type[BaseModel], key: str, path: str) -> Iterator[tuple[str, Section]]:
    """Yield the dotted path and the default values of each section at or below a key."""
    field, path = parent.model_fields[key], f"{path}.{key}"
    for model in _models_in(field.annotation):
        if issubclass(model, Section):
            yield path, field.default if isinstance(field.default, model) else model.model_construct()
            for name in model.model_fields:
                yield from _walk_sections(model, name, path)
