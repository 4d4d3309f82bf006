"""The tutorials, as their pages have them. `SCREENSHOTS=docs/pictures` keeps the images that they show."""

import ast
import json
import re
import shlex

import pytest
import typer
from tests.docs.tutorial import TUTORIALS, Reader, blocks_of, unprinted
from tests.published import SMOLVLM
from typer.exceptions import TyperException

import nextscale
from nextscale.jobs.common.recipe import read_recipe
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.drafting import SHIPPED

COMMANDS = typer.main.get_command(app).commands


def check_commands(text):
    """Parse a page's Python and commands, and validate the recipe of each; count the commands."""
    recipe, settings, count = "demo", [], 0
    for language, code in blocks_of(text):
        assert language in ("sh", "python", "text")
        if language == "python":
            ast.parse(code)
        for line in re.findall(r"^nextscale (.*)", code.replace("\\\n", ""), re.M) * (language == "sh"):
            name, *arguments = shlex.split(line, comments=True)
            options = COMMANDS[name].make_context(name, arguments).params
            count += 1
            if name in ("run", "up"):
                recipe, settings = options["recipe"] or recipe, [*settings, *(options["settings"] or ())]
                read_recipe(str(SHIPPED / f"{recipe}.yaml"), settings)
    return count


@pytest.mark.parametrize("page", sorted(TUTORIALS.glob("*.md")), ids=lambda page: page.stem)
def test_commands_and_recipe_keys_exist(page):
    assert check_commands(page.read_text(encoding="utf-8")) >= 1


@pytest.mark.parametrize(
    ("wrong", "error"),
    [("--selection t2i/captioned", TyperException), ("--set vlm.knd=source", nextscale.UserError)],
)
def test_a_wrong_option_or_key_is_found(wrong, error):
    with pytest.raises(error):
        check_commands(f"```sh\nnextscale run --recipe folder \\\n    {wrong}\n```\n")


def test_quoted_output_must_be_printed_in_order():
    output = "start\nkept   10 (1.5 s)\ndone\n"
    assert unprinted("kept 10 (...)\n...\ndone", output) is None
    assert unprinted("kept 1", output) == "kept 1"
    assert unprinted("done\nstart", output) == "start"


@pytest.mark.chaos
def test_curate_photos(published, tmp_path):
    published(SMOLVLM)
    reader = Reader("curate-photos.md", tmp_path)
    for step in range(1, 5):
        reader.follow(step)
    home = reader.folder / ".nextscale"

    def scores_and_captions():
        files = [*home.glob("curated/t2i/scored/**/*.parquet"), *home.glob("cache/vlm/**/*.json")]
        return {file: file.stat().st_mtime_ns for file in files}

    before = scores_and_captions()
    assert sum(file.suffix == ".json" for file in before) == 10
    reader.follow(5)
    assert scores_and_captions() == before
    reader.follow(6)
    assert reader.has_finished()
    rows = list(map(json.loads, (reader.folder / "dataset/metadata.jsonl").read_text().splitlines()))
    rejected = {photo.name for photo in (reader.folder / "photos").iterdir()} - {
        row["source"] for row in rows
    }
    assert rejected == {"clock_motion.png", "coffee_copy.png", "half_a_rocket.jpg"}
    assert len({row["text"] for row in rows}) == 9
