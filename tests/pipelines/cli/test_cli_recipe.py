"""`nextscale recipe`, the Python API and the Recipe page show the same values with the same origins."""

import html
import json
import re

import pytest
from PIL import Image
from tests.pipelines.pages.test_pages import visit

import nextscale
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

STEPS, MARKUP = "stages.pretrain.steps", "<img src=x onerror=alert(1)>"


@pytest.fixture
def home(tmp_path):
    draft_with_fit(str(tmp_path / "home"), "photos", [f"{STEPS}=77", f"name={MARKUP}"]).keep_recipe()
    return tmp_path / "home"


def test_each_value_is_printed_with_its_origin(home, in_process):
    lines = [" ".join(line.split()) for line in in_process("recipe").stdout.splitlines()]
    line = int(
        next(one for one in lines if one.startswith("model.passes=16 # unified-scratch.yaml:")).split(":")[1]
    )
    assert "passes: 16" in (SHIPPED / "unified-scratch.yaml").read_text().splitlines()[line - 1]
    assert {f"{STEPS}=77 # --set", "curation.t2i.main_subject.max_images=400 # fit: rule cpu"} <= set(lines)
    assert not any(one.startswith("stages.pretrain.zero_stage") for one in lines)
    assert (
        in_process("recipe", "stages.pretrain.zero_stage").stdout
        == "stages.pretrain.zero_stage=1  # default\n"
    )


def test_options_are_previewed_and_not_stored(home, in_process, tmp_path):
    files = {one: one.read_bytes() for one in home.rglob("*") if one.is_file()}
    assert "=0  # default" in in_process("recipe", STEPS, "--unset", STEPS).stdout
    done = in_process("recipe", "model", "--set", "model.preset=small")
    assert "hidden by model.sizes" in done.stderr
    assert "nothing was stored" in done.stderr
    assert {one: one.read_bytes() for one in home.rglob("*") if one.is_file()} == files
    assert in_process("recipe", "--recipe", "demo", "--home", "new").returncode == 0
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["stages.pretrain.stpes"], f"Did you mean '{STEPS}'?"),
        (["steps"], f"Did you mean '{STEPS}'?"),
        (["modle"], "Did you mean 'model'?"),
        (["reinforcement.steps"], "because reinforcement is null"),
        (["fit.rules"], "See its rules in"),
        ([""], "unknown key ''"),
        (["x" * 100_000], "List the keys with: nextscale recipe"),
        (["--home", "empty"], "nextscale recipe --recipe photos"),
        (["--recipe", "photos", "--unset", "seed"], "Leave out --recipe"),
        (["-o", "home"], "exists already"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_bad_input_is_one_line_with_a_fix(home, in_process, arguments, message):
    done = in_process("recipe", *arguments)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert message in done.stderr


def test_a_short_recipe_replaces_no_other_file(home, in_process, tmp_path):
    for steps, code in ((78, 0), (78, 0), (79, 1)):
        assert in_process("recipe", "-o", "out/mine.yaml", f"--set={STEPS}={steps}").returncode == code
        assert "steps: 78\n" in (tmp_path / "out/mine.yaml").read_text()


@pytest.mark.integration
def test_the_command_the_api_and_the_page_agree_and_the_page_takes_back_a_setting(home, in_process, tmp_path):
    values = json.loads(in_process("recipe", "--json").stdout)["values"]
    assert values == nextscale.Project(home=home).recipe()
    in_process("recipe", "-o", "mine.yaml")
    with visit(home) as visitor:
        page = visitor.read("/recipe")
        rows = re.findall(r'data-key="(.*?)".*?"auto">(.*?)</code>.*?<bdi>(.*?)</bdi>', page)
        shown = [(key, json.loads(html.unescape(text)), origin) for key, text, origin in rows]
        assert shown == [(one["key"], one["value"], one["origin"]) for one in values]
        assert MARKUP not in page
        assert visitor.get("/recipe.yaml").text == (tmp_path / "mine.yaml").read_text()
        assert "Did you mean" in visitor.get("/recipe?key=stpes").text
        visitor.post("/recipe/unset", data={"key": STEPS}).raise_for_status()
    assert resume(str(home)).recipe.stages["pretrain"].steps == 0


def test_a_folder_gives_the_recipe_and_the_plan_of_a_run_on_it(in_process, tmp_path):
    (tmp_path / "seed").mkdir()  # A folder with the name of a key needs its `./`.
    for number in range(3):
        Image.effect_noise((200, 200), 40 + number).save(tmp_path / f"seed/{number}.png")
    assert in_process("recipe", "seed", "--recipe", "photos").stdout.startswith("seed=0")
    for arguments in (["./seed", "sources.t2i.uri"], ["sources.t2i.uri", "./seed"]):
        assert in_process("recipe", *arguments).stdout.startswith(f'sources.t2i.uri="{tmp_path / "seed"}"')
    assert "needs a folder" in in_process("plan", "--family", "t2i").stderr
    assert "no such folder" in in_process("plan", "./missing").stderr
    assert not (tmp_path / "home").exists()


@pytest.mark.integration
def test_a_plan_counts_the_images_of_its_folder(in_process, tmp_path):
    (tmp_path / "data").mkdir()
    for number in range(3):
        Image.effect_noise((200, 200), 40 + number).save(tmp_path / f"data/{number}.png")
    done = in_process("plan", "data", "--recipe", "finetune", "--verbose")
    assert re.search(r"^t2i/scored +3 ", done.stdout, re.MULTILINE), done.stdout + done.stderr
