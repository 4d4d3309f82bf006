"""Every block of commands in the guide is run, or has a note that says why it is not.

A block without a note runs here, in a copy of the practice project, unless its page has a test of its own.
"""

import ast
import re
import shlex
import shutil
from collections.abc import Mapping
from contextlib import ExitStack
from types import UnionType
from typing import Union, get_args, get_origin

import pytest
import typer
from tests.docs.tutorial import GUIDE, ROOT, Reader, blocks_of, serving, unprinted
from tests.published import DINOV2, SIGLIP
from typer.exceptions import TyperException

import nextscale
from nextscale.infra.config.yaml_model import _models_in
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.recipes.reading import read_recipe

COMMANDS = typer.main.get_command(app).commands
PAGES = {page.name: page.read_text(encoding="utf-8") for page in sorted(GUIDE.glob("*.md"))}

OWN_TESTS = {
    "curate-photos.md": "tests/docs/test_tutorials.py",
    "fine-tune.md": "tests/docs/test_tutorial_fine_tune.py",
    "own-filter.md": "tests/pipelines/cli/test_cli_plugins.py",
    "practice.md": "tests/docs/test_guide.py",
    "python.md": "tests/pipelines/api/test_api_examples.py",
    "web-ui.md": "tests/docs/test_tutorial_ui.py",
}
MODELS = {"subjects.md": (DINOV2,), "evaluation.md": (DINOV2, SIGLIP)}
NOTE = r"\s*(\*Untested here: \S+ \S+ [^*]+\*|<!-- Run by tests/\S+\.py -->)"
VARYING = r"\d+\.\d+|\b[0-9a-f]{8,}\b"
"""Times, losses and ids, which differ between machines."""


def list_blocks_to_run(text):
    """Return the blocks of commands that have no note, each followed by the output that the page quotes."""
    blocks, is_run = [], False
    for language, code, note in re.findall(rf"^```(\w*)\n(.*?)^```$(?:{NOTE})?", text, re.M | re.S):
        if language in ("sh", "python"):
            is_run = not note
        if is_run and language in ("sh", "python", "text"):
            blocks.append((language, code))
    return blocks


def check_commands(text):
    """Parse a page's Python and its commands, and check the settings that it gives to a shipped recipe."""
    assert not re.search(r"^ +```|^~~~", text, re.M), "no test would find this block"
    for language, code in blocks_of(text):
        assert language in ("sh", "python", "text", "yaml", "json"), "no test would run this block"
        if language == "python":
            ast.parse(code)
        for line in re.findall(r"^nextscale (.*(?:\n +.*)*)", code.replace("\\\n", ""), re.M) * (
            language == "sh"
        ):
            name, *arguments = shlex.split(line, comments=True)
            options = COMMANDS[name].make_context(name, arguments).params
            # Without images, a shipped recipe is valid only with its fit, which test_overrides.py applies.
            if options.get("recipe") and "sources.t2i" in line:
                read_recipe(str(list_shipped_files()[options["recipe"]]), options["settings"])
    for name, arguments in re.findall(r"`nextscale ([a-z-]+)([^`]*)`", text):
        known = {flag for option in COMMANDS[name].params for flag in (*option.opts, *option.secondary_opts)}
        assert set(re.findall(r" (--[a-z-]+)", arguments)) <= known


@pytest.mark.parametrize("name", PAGES)
def test_commands_and_recipe_keys_exist(name):
    check_commands(PAGES[name])


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        ("```sh\nnextscale run \\\n    --selection t2i/captioned\n```", TyperException),
        ("```sh\nnextscale run --recipe folder --set sources.t2i.url=x\n```", nextscale.UserError),
        ("```\nnextscale status\n```", AssertionError),
        ("Run `nextscale clean --everything`.", AssertionError),
    ],
)
def test_a_wrong_option_a_wrong_key_or_a_block_that_would_not_run_is_found(wrong, error):
    with pytest.raises(error):
        check_commands(wrong)


def is_recipe_key(model, parts):
    """Return whether a dotted key exists below a section. The part after a mapping is a free name."""
    field = model.model_fields.get(parts[0])
    if field is None:
        return False
    kinds = get_args(field.annotation) if get_origin(field.annotation) in (Union, UnionType) else ()
    is_mapping = any(get_origin(one) in (dict, Mapping) for one in (field.annotation, *kinds))
    rest = parts[2 if is_mapping else 1 :]
    return not rest or any(is_recipe_key(section, rest) for section in _models_in(field.annotation))


def test_the_keys_in_sentences_and_tables_exist():
    keys = re.findall(
        rf"(?:`|--set '?)((?:{'|'.join(Recipe.model_fields)})\.[\w.<>]+)", "".join(PAGES.values())
    )
    wrong = [key for key in [*keys, "stages.a.step"] if not is_recipe_key(Recipe, key.split("."))]
    not_keys = {"model.py", "model.state_cap", "model.transformer.float"}  # a file, a made-up option, a call
    assert set(wrong) - not_keys == {"stages.a.step"}


def test_only_a_note_with_a_reason_exempts_a_block():
    block = "```sh\nnextscale status\n```\n\n"
    assert list_blocks_to_run(block)
    assert list_blocks_to_run(f"{block}*Untested here.*")
    assert not list_blocks_to_run(f"{block}*Untested here: it needs a GPU.*")


def test_the_other_tests_of_the_guide_exist():
    for name, test in OWN_TESTS.items():
        assert f'{name}"' in (ROOT / test).read_text()
    for test in re.findall(r"<!-- Run by (\S+)", "".join(PAGES.values())):
        assert (ROOT / test).is_file()


def follow_page(reader):
    """Run a page's blocks. A server runs on a free port until the page ends."""
    output, address = "", ""
    with ExitStack() as servers:
        for language, code in list_blocks_to_run(reader.text):
            if language == "text":
                assert unprinted(re.sub(VARYING, "...", code), output) is None, output
            elif re.match("nextscale (up|serve)", code):
                address = servers.enter_context(
                    serving(code.partition("#")[0], reader.folder, reader.environment)
                )
            else:
                output = reader.run(language, code.replace("http://127.0.0.1:8000", address))


@pytest.fixture(scope="module")
def practice_project(forked_python, tmp_path_factory):
    reader = Reader("practice.md", tmp_path_factory.mktemp("clone"))
    follow_page(reader)
    return reader.folder


@pytest.mark.chaos
@pytest.mark.parametrize(
    "name", [name for name in PAGES if name not in OWN_TESTS and list_blocks_to_run(PAGES[name])]
)
def test_a_page_prints_what_it_shows(name, practice_project, published, tmp_path):
    for model in MODELS.get(name, ()):
        published(model)
    follow_page(Reader(name, shutil.copytree(practice_project, tmp_path / "practice")))
