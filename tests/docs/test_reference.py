"""The generated reference is complete and current."""

import json
import re

import pytest

import nextscale
from docs.tools.markdown import anchor
from docs.tools.recipe import COMMON, recipe_page, undescribed
from docs.tools.reference import ROOT, generated
from nextscale.infra.config.section import Section
from nextscale.infra.config.yaml_model import _models_in
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.schema import TAGS, recipe_schema

SCHEMA = json.loads((ROOT / "pipelines/recipes/recipe.schema.json").read_text())
PAGE = (ROOT / "docs/reference/recipe.md").read_text(encoding="utf-8")

INTERNAL = re.compile(
    r"[Ss]ettings of \S+/|\binput \w+/|`_\w|<list\[|<class |\bpicklable|\b(?:TODO|FIXME|noqa)\b"
)
"""Notes on how jobs are wired, private names, and Python's own words for a type."""


class Added(Section):
    """A new section."""

    explained: int = 0
    """Has a description."""
    unexplained: int = 0


class Extended(Recipe):
    """A recipe with a new section."""

    added: Added = Added()


def test_the_committed_files_are_current():
    stale = [path for path, text in generated().items() if (ROOT / path).read_text(encoding="utf-8") != text]
    assert not stale, "run `make reference`"


def test_every_key_has_a_description():
    assert not undescribed(recipe_schema()), "write a docstring below each, then run `make reference`"


def test_a_new_key_is_listed_and_needs_a_description():
    schema = recipe_schema(Extended)
    assert "Added.unexplained" in undescribed(schema)
    assert "Added.explained" not in undescribed(schema)
    assert "| `explained` | integer | `0` | Has a description. |" in recipe_page(schema)


def rows_by_anchor(page):
    """The rows of each section by key, with those that it links to."""
    found = {}
    for section in page.split("\n#"):
        rows = {key: row for row, key in re.findall(r"^(\| `(\w+)`.*)", section, re.M)}
        for earlier, keys in re.findall(r"^As in \[.*?\]\(#(.*?)\): (.*)", section, re.M):
            rows |= {key: found[earlier][key] for key in re.findall(r"`(\w+)`", keys)}
        found[anchor(section.partition("\n")[0].strip("# "))] = rows
    return found


def test_the_page_has_all_keys_of_every_section():
    tables = [set(rows) for rows in rows_by_anchor(PAGE).values()]
    sections = [Recipe]
    for section in sections:
        assert set(section.model_fields) - set(TAGS) in tables, section
        held = {one for field in section.model_fields.values() for one in _models_in(field.annotation)}
        sections += held - set(sections)


def test_a_shared_key_has_one_row_unless_its_default_differs():
    rows = rows_by_anchor(PAGE)
    served, local = rows["vlm-kind-vllm"], rows["vlm-kind-transformers"]
    assert PAGE.count(served["min_answered"]) == 1
    assert served["min_answered"] == local["min_answered"]
    assert "| `false` |" in served["fill_captions"]
    assert "| `true` |" in local["fill_captions"]


def test_the_common_keys_exist_where_their_links_lead(monkeypatch):
    rows = rows_by_anchor(PAGE)
    links = re.findall(r"\[`(?:[\w.]+\.)?(\w+)`\]\(#(.*?)\)", PAGE.split("\n## ")[1])
    assert len(links) == len(" ".join(COMMON.values()).split())
    assert [key for key, section in links if key not in (*rows[section], *TAGS)] == []
    monkeypatch.setitem(COMMON, "model", "model.steps")
    with pytest.raises(ValueError, match=r"there is no key model\.steps"):
        recipe_page(recipe_schema())


def test_no_generated_page_has_internal_text():
    pages = [page for page in (ROOT / "docs/reference").glob("*.md") if b"Do not edit" in page.read_bytes()]
    assert {"api", "commands", "recipe"} <= {page.stem for page in pages}
    assert [one for page in pages for one in INTERNAL.findall(page.read_text(encoding="utf-8"))] == []
    assert all(map(INTERNAL.search, ["Also the settings of in_context/composed.", "`--size <list[int]>`"]))


def test_the_page_has_all_of_the_public_api():
    page = (ROOT / "docs/reference/api.md").read_text(encoding="utf-8")
    assert sorted(re.findall(r"^## `nextscale\.(\w+)`", page, re.M)) == sorted(nextscale.__all__)
    assert not re.findall(r"^\| `.*\|  \|$", page, re.M), "write a docstring for each of these attributes"


def test_the_command_prints_the_schema(capsys):
    from nextscale.pipelines.cli.main import app

    app(["schema"], standalone_mode=False)
    assert json.loads(capsys.readouterr().out) == SCHEMA
