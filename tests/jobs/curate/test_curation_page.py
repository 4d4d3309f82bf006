"""The docs on curation: every example is a recipe's, and every declared rule is listed."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml
from pydantic import TypeAdapter

from docs.tools.rules import list_rule_sets, rules_page
from nextscale.infra.families import FAMILIES
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.pictures import rules as pictures
from nextscale.jobs.ingest.sources.settings import Sources
from nextscale.jobs.recipe import Curation

DOCS = Path(__file__).parents[3] / "docs/reference"
PAGE = "".join(page.read_text(encoding="utf-8") for page in sorted(DOCS.glob("*.md")))
SECTIONS = {"sources": Sources, "curation": Curation, "vlm": VlmSettings}


@pytest.mark.parametrize(
    "example", re.findall(r"```yaml\n(curation:(?:(?!mine\.py).)*?)```", PAGE, re.DOTALL)
)
def test_an_example_is_a_recipes(example: str) -> None:
    sections = yaml.safe_load(example)
    sections |= {"sources": {"t2i": {"kind": "scenes", "count": 1}} | sections.get("sources", {})}
    for name, section in sections.items():
        TypeAdapter(SECTIONS[name]).validate_python(section)


@pytest.mark.parametrize("family", FAMILIES)
def test_the_generated_page_has_every_rule_of_a_family(family: str) -> None:
    section = rules_page().partition(f"\n## `{family}`")[2].partition("\n## ")[0]
    for rules in list_rule_sets(family):
        if rules is not pictures.RULES or family == "t2i":
            assert [
                rule for rule in rules if f"`{rule.reason}` | {rule.about} | `{rule.setting}:" not in section
            ] == []


def test_the_filters_reasons_are_all_there() -> None:
    (row,) = (line for line in PAGE.splitlines() if line.startswith("| `t2i/filtered`"))
    assert tuple(re.findall("`([a-z_]+)`", row.split(" | ")[2])) == pictures.REASONS, row
