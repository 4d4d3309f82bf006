"""The JSON Schema of recipes accepts the shipped recipes, and agrees with `read_recipe`."""

import json
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from nextscale.infra.config import safe_yaml
from nextscale.infra.errors import UserError
from nextscale.pipelines.workspace.recipes.reading import read_recipe

RECIPES = Path(__file__).parents[3] / "pipelines/recipes"
SCHEMA = json.loads((RECIPES / "recipe.schema.json").read_text())
SMALLEST = """
name: small
sources: {t2i: {uri: ./images}}
levels: {256: {schedule: table14, scales: 12}}
tokenizer: {pretrained: builtin}
model: {preset: tiny}
stages: {sft: {level: 256, steps: 10_000, learning_rate: 1e-4, packing: {max_tokens: 4096}}}
"""


def as_in_an_editor(text):
    return safe_yaml.convert_unquoted(safe_yaml.construct(safe_yaml.compose(text)))


@pytest.mark.parametrize(
    "file", sorted(RECIPES.rglob("*.yaml")), ids=lambda file: str(file.relative_to(RECIPES))
)
def test_the_schema_accepts_a_shipped_recipe(file):
    text = file.read_text(encoding="utf-8")
    Draft202012Validator(SCHEMA).validate(as_in_an_editor(text))
    if file.parent.name in ("recipes", "shipped-models", "studies"):
        schema = text.splitlines()[0].removeprefix("# yaml-language-server: $schema=")
        assert (file.parent / schema).resolve() == (RECIPES / "recipe.schema.json").resolve()


def test_the_schema_accepts_a_file_that_only_changes_an_included_recipe():
    validator = Draft202012Validator(SCHEMA)
    assert validator.is_valid(as_in_an_editor("include: nextflow\nstages: {sft: {steps: 2000}}"))
    assert not validator.is_valid(as_in_an_editor("include: nextflow\nstages: {sft: {step: 2000}}"))


@pytest.mark.parametrize(
    ("line", "is_valid"),
    [
        ("seed: 1", True),
        ("sede: 1", False),
        ("seed: many", False),
        ("device: tpu", False),
        ("curation: {t2i: {filters: {min_side: 32}}}", True),
        ("curation: {t2i: {filters: {min_sied: 32}}}", False),
        ("curation: {t2i: {filters: {min_side: 0}}}", False),
        ("curation: {video: {motion: {min_change: 0}}}", True),
        ("curation: {t2i: {scores: {nsfw: {target: 'builtin:unsafe', options: {forbidden: [x]}}}}}", True),
        ("curation: {t2i: {scores: {nsfw: {target: 'builtin:unsafe', options: {forbiden: [x]}}}}}", False),
        ("vlm: {kind: transformers, model: a/b}", True),
        ("vlm: {model: a/b}", False),
        ("vlm: {kind: transformers, model: a/b, base_url: 'http://localhost'}", False),
        ("benchmarks: {mine: {target: 'mine:score', version: 1}}", True),
        ("benchmarks: {scenes: {kind: scenes, smaples: 1}}", False),
    ],
)
def test_schema_and_reader_agree(tmp_path, line, is_valid):
    file = tmp_path / "recipe.yaml"
    file.write_text(SMALLEST + line)
    assert Draft202012Validator(SCHEMA).is_valid(as_in_an_editor(SMALLEST + line)) == is_valid
    if is_valid:
        read_recipe(str(file))
    else:
        with pytest.raises(UserError, match=line.partition(":")[0]):
            read_recipe(str(file))
