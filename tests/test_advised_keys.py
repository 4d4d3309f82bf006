"""A recipe key in a message exists, and a message names a stage or level only of the recipe that it names."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest
import yaml

from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files

ROOT = Path(__file__).parents[1]
SCHEMA = Recipe.model_json_schema()

VARIABLE = r"\{\}|<\w+>|[A-Z]+|\*"
"""A part of a key that the code or the reader fills in."""
KEY = re.compile(rf"(?<![\w./}}-])(?:{'|'.join(SCHEMA['properties'])})(?:\.(?:\w+|{VARIABLE}))+(?![\w(/-])")
FILE_SUFFIXES = (".json", ".jsonl", ".yaml", ".md", ".py", ".safetensors", ".parquet", ".png", ".html", ".js")
ERRORS = ("UserError", "SharedError", "ValueError", "Notice")
"""The classes whose arguments are messages even if they are a single word."""


@cache
def read_names(recipe):
    """Return the keys of a shipped recipe's stages and levels, such as `stages.sft`."""
    values = yaml.load(list_shipped_files()[recipe].read_text(), yaml.CSafeLoader)
    return {f"{section}.{name}" for section in ("stages", "levels") for name in values.get(section) or ()}


@cache
def compile_stage_pattern():
    """Build a pattern for the names of the shipped stages, where they cannot be ordinary words."""
    keys = set().union(*map(read_names, list_shipped_files()))
    names = "|".join(key.partition(".")[2] for key in keys if key.startswith("stages."))
    return re.compile(
        rf"\bpretrain_\w+|(?<=training/)(?:{names})\b|(?<=packs/)(?:{names})\b|\b(?:{names})(?=/[0-9a-f]{{8}})"
    )


def exists(parts, node):
    """Return whether a JSON schema has the key with these parts."""
    if not parts:
        return True
    if "$ref" in node:
        return exists(parts, SCHEMA["$defs"][node["$ref"].rpartition("/")[2]])
    first, *rest = parts
    fields = node.get("properties", {})
    children = [one for name, one in fields.items() if name == first or re.fullmatch(VARIABLE, first)]
    children += node.get("patternProperties", {}).values()
    if (values := node.get("additionalProperties")) is True:
        return True
    children += filter(None, [values, first.isdecimal() and node.get("items")])
    options = [*node.get("anyOf", ()), *node.get("oneOf", ())]
    return any(exists(rest, one) for one in children) or any(exists(parts, one) for one in options)


def find_faults(message, is_help=False):
    """Yield a message's unknown keys and fixed names. In a command's help, only keys are checked."""
    named = [one for one in re.findall(r"--recipe ([\w-]+)", message) if one in list_shipped_files()]
    own = set().union(*map(read_names, named))
    for key in KEY.findall(message):
        section, name, *_ = parts = key.split(".")
        if key.endswith(FILE_SUFFIXES):
            continue
        if not exists(parts, SCHEMA):
            yield key
        elif section in ("stages", "levels") and not re.fullmatch(VARIABLE, name):
            yield from {f"{section}.{name}"} - own
    if not is_help:
        names = compile_stage_pattern().findall(KEY.sub("", message))
        yield from (name for name in names if f"stages.{name}" not in own)


def list_messages(node, is_message=False):
    """Yield the line and text of each string with a space or in an error. `{}` stands for a computed part."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):  # This is a docstring.
        return
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str)):
        pieces = node.values if isinstance(node, ast.JoinedStr) else [node]
        text = "".join(one.value if isinstance(one, ast.Constant) else "{}" for one in pieces)
        if is_message or " " in text:
            yield node.lineno, text
        return
    is_error = isinstance(node, ast.Call) and getattr(node.func, "id", "") in ERRORS
    for child in ast.iter_child_nodes(node):
        yield from list_messages(child, is_error)


def check_python(source):
    faults = [(line, one) for line, text in list_messages(ast.parse(source)) for one in find_faults(text)]
    examples = ((line, text) for line, text in enumerate(source.splitlines(), 1) if "- `nextscale " in text)
    return faults + [(line, one) for line, text in examples for one in find_faults(text, is_help=True)]


def check_template(source):
    shown = re.sub(
        r"\{\{.*?\}\}|\{%.*?%\}", lambda code: "{}" + "\n" * code[0].count("\n"), source, flags=re.S
    )
    return [(line, one) for line, text in enumerate(shown.splitlines(), 1) for one in find_faults(text)]


def test_messages_advise_only_keys_of_the_recipe_that_ran():
    paths = [path for layer in ("infra", "jobs", "assets", "pipelines") for path in (ROOT / layer).rglob("*")]
    checks, found = {".py": check_python, ".html": check_template}, []
    # The code for earlier releases lists the keys of their recipes.
    for path in (one for one in sorted(paths) if one.suffix in checks and "compat" not in one.parts):
        faults = checks[path.suffix](path.read_text())
        found += [f"{path.relative_to(ROOT)}:{line}: {one}" for line, one in faults]
    assert not found, "take stage and level names from the recipe, and correct unknown keys:\n" + "\n".join(
        found
    )


@pytest.mark.parametrize(
    ("source", "faults"),
    [
        ('log(f"raise stages.{name}.steps, or tokens.views.count.")', []),
        ('log(f"raise stages.{name}.stepz")', ["stages.{}.stepz"]),
        ('UserError("too low", "tokens.min_psnrs", "Raise it")', ["tokens.min_psnrs"]),
        ('log("raise stages.pretrain.steps")', ["stages.pretrain"]),
        ('log("--set levels.small.pad=true")', ["levels.small"]),
        ('log("see pretrain_256 and training/finetune")', ["pretrain_256", "finetune"]),
        ('log("--recipe photos --set stages.pretrain.steps=5")', []),
        ('log("--recipe demo --set stages.pretrain.steps=5")', ["stages.pretrain"]),
        ('"""\n- `nextscale run --unset stages.sft.steps`\n"""', ["stages.sft"]),
    ],
)
def test_wrong_advice_is_found(source, faults):
    assert [fault for _, fault in check_python(source)] == faults


def test_wrong_advice_in_a_template_is_found():
    page = "{{ stages.sft }} <code>stages.{{ name }}.steps</code>\n<code>stages.sft.steps</code>"
    assert check_template(page) == [(2, "stages.sft")]
