"""The generated reference is complete and current."""

import json
import re

import pytest
import yaml
from tests.unfitted import draft

import nextscale
from docs.tools.markdown import anchor
from docs.tools.recipe import COMMON, recipe_page, undescribed
from docs.tools.reference import ROOT, generated
from nextscale.infra.config.section import Section, default_to_json
from nextscale.infra.config.yaml_model import _models_in
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE
from nextscale.jobs.curate.scores.builtin_settings import BUILTINS
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.schema import TAGS, recipe_schema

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


OWN_RECIPE = """
name: mine
sources: {t2i: {uri: photos}}
levels: {small: {schedule: [1, 2, 4, 8], cell: 8}}
tokenizer: {preset: scenes, level: small, pixel: {steps: 1, learning_rate: 1}}
model: {preset: tiny}
stages: {one: {level: small, steps: 1, learning_rate: 1, packing: {max_tokens: 1024}}}
"""


def resolve_in_new_home(folder, *changes):
    (folder / "recipe.yaml").write_text(OWN_RECIPE)
    return draft(str(folder / "home"), str(folder / "recipe.yaml"), changes).recipe


def list_other_values(section, given, tables, path=""):
    """List the keys, at any depth, that were not given and have none of the defaults that the page shows."""
    keys = set(type(section).model_fields) - set(TAGS)
    for name in sorted(keys):
        value, rows = getattr(section, name), [one[name] for one in tables if set(one) == keys]
        shown = [yaml.safe_load(row.split(" | ")[2].strip("`")) for row in rows]
        if isinstance(value, Section):
            stated = given.get(name) or next((one for one in shown if isinstance(one, dict)), {})
            yield from list_other_values(value, stated, tables, f"{path}{name}.")
        elif name not in given and default_to_json(value) not in shown:
            yield path + name
        elif name in given and isinstance(value, dict):
            for key in (key for key, one in value.items() if isinstance(one, Section)):
                yield from list_other_values(value[key], given[name][key], tables, f"{path}{name}.{key}.")


def test_the_page_shows_the_defaults_of_a_new_home_and_not_the_baseline(tmp_path):
    given, tables = yaml.safe_load(OWN_RECIPE), list(rows_by_anchor(PAGE).values())
    assert list(list_other_values(resolve_in_new_home(tmp_path), given, tables)) == []
    at_baseline = Recipe.model_validate(given, context=AT_BASELINE.context)
    assert "inference.fast_kernels" in list_other_values(at_baseline, given, tables)


@pytest.mark.parametrize("name", BUILTINS)
def test_the_page_shows_the_limits_that_a_built_in_score_gets(name, tmp_path):
    options = {"hashes": "{path: list.txt}", "language": "{allow: [en]}"}.get(name, "{}")
    setting = f"curation.t2i.scores.mine={{target: 'builtin:{name}', options: {options}}}"
    recipe = resolve_in_new_home(tmp_path, setting, "benchmarks={scenes: {kind: scenes}}")
    section = PAGE.partition(f"(target: builtin:{name})`\n")[2].partition("\n#")[0]
    shown = re.findall(
        r"`(min|max): ([\d.]+)`", section.partition("the score itself defaults to")[2].split("\n")[0]
    )
    limits = recipe.curation.t2i.scores["mine"].model_dump(include={"min", "max"}, exclude_none=True)
    assert {key: float(value) for key, value in shown} == limits != {}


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
