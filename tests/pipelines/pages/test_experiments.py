"""Several trainings on the same packs: their names, their ranking, and what the pages say about them."""

import html
import json
import re
import shutil

import pytest
from tests.pipelines.cli.test_cli_training_life import COLOURS, SMALL, S, ring
from tests.pipelines.pages.test_pages import addresses, visit
from tests.unfitted import begin, draft

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.common.training.reporting.progress import shown_progress
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.pipelines.cli.clean import clean
from nextscale.pipelines.cli.models import models
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.resolve import find_stored, stored_models

pytestmark = pytest.mark.usefixtures("ray_session")

MARKUP = "<img src=x onerror=alert(1)>"
LATER = "stages.later={level: demo, steps: 2, workers: 1, learning_rate: 7e-4, packing: {max_tokens: 300}}"


@pytest.fixture(scope="module")
def trained(ray_session, tmp_path_factory):
    """A home with the trainings `good`, MARKUP and `worst`, in that order. Only the last learns nothing."""
    root = tmp_path_factory.mktemp("experiments")
    (root / "rings").mkdir()
    for number, colour in enumerate(COLOURS):
        ring(number).save(root / f"rings/{number}.png")
        (root / f"rings/{number}.txt").write_text(f"a {colour} ring")
    first = [*SMALL, f"sources.t2i.uri={root}/rings", S + "packing.held_out=0.3", S + "learning_rate=3e-4"]
    for recipe, settings, name in [
        ("finetune", first, "good"),
        (None, [S + "learning_rate=1e-5"], MARKUP),
        (None, [S + "learning_rate=0", LATER], "worst"),
    ]:
        nextscale.Project(recipe, root / "home", settings).build(
            "training/finetune", name=name, note=f"on {name}"
        )
    return root / "home"


@pytest.fixture
def home(trained, tmp_path):
    return str(shutil.copytree(trained, tmp_path / "home", symlinks=True))


@pytest.fixture(scope="module")
def visitor(trained):
    with visit(trained) as visitor:
        yield visitor


def titles(page):
    return [html.unescape(one) for one in re.findall(r'id="model-\w+"[^>]*><bdi>(.*?)</bdi>', page)]


def names(home):
    return [one.title for one in stored_models(resume(home))]


def test_a_name_works_wherever_a_model_is_named(home, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    model = find_stored("good", home, None)
    for setting in (S + "start_from=good", f"variants={{warm: {{{S}start_from: good}}}}"):
        assert f"{model.place.folder}/model" in draft(home, None, [setting]).recipe.model_dump_json()
    assert model.at("3").weights in draft(home, None, [S + "start_from=good@3"]).recipe.model_dump_json()
    (tmp_path / "good").mkdir()  # A folder does not hide the model.
    assert nextscale.load("good@3", home=home).transformer is not None
    assert list(nextscale.Project(home=home).compare("good@3", model.name)["variants"]) == [
        "good@3",
        model.name,
    ]
    start = draft(home, None, [S + "start_from=good"]).recipe.stages["finetune"].start_from
    assert start == f"{model.place.folder}/model"


def test_a_taken_name_is_refused_before_any_work_and_a_reused_training_is_named(home):
    with pytest.raises(UserError, match="'good' is already the name of"):
        nextscale.Project(None, home, [S + "learning_rate=0.1"]).build("training/finetune", name="good")
    assert resume(home).recipe.stages["finetune"].learning_rate == 0
    with pytest.raises(UserError, match="trains no model"):
        nextscale.Project(None, home).build("t2i/scored", name="new")
    project = nextscale.Project(None, home)
    project.build("training/finetune", name="renamed")
    assert project.label("worst", name="")["note"] == "on worst", "a launch renames nothing"
    project.build("training/finetune", name="renamed", note="new")
    assert project.label("renamed") == {"name": "renamed", "note": "on worst", "pinned": False}


def test_clean_keeps_the_best_model_also_once_its_rivals_are_gone(home):
    begin(home, None, [S + "learning_rate=0.5"])
    for _ in range(2):
        clean(stale=True, yes=True, home=home)
        assert names(home) == ["good"]


def test_clean_keeps_the_best_model_and_pinned_ones_with_their_checkpoints(home, capsys):
    project = nextscale.Project(home=home)
    project.label(MARKUP, pinned=True)
    with pytest.raises(UserError, match="is pinned"):
        clean([MARKUP], yes=True, home=home)
    clean(stale=True, checkpoints=True, yes=True, home=home)
    capsys.readouterr()
    models(home, as_json=True)
    listed = json.loads(capsys.readouterr().out)["models"]
    assert [(one["name"], one["best"], one["checkpoints"]) for one in listed] == [
        ("good", True, []),
        (MARKUP, False, [3, 6]),
        ("worst", False, []),
    ]
    project.label(MARKUP, pinned=False)
    clean(["good"], stale=True, yes=True, home=home)
    assert names(home) == ["worst"]


def test_the_table_sorts_filters_and_marks_the_best(visitor):
    assert titles(visitor.read("/training")) == ["worst", MARKUP, "good"]
    assert titles(visitor.read("/training", sort="held-out loss")) == ["good", MARKUP, "worst"]
    assert titles(visitor.read("/training", sort="-learning_rate", words="finished")) == [
        "good",
        MARKUP,
        "worst",
    ]
    assert titles(visitor.read("/training", sort="no such column")) == ["worst", MARKUP, "good"]
    for words, wanted in {
        "best": ["good"],
        "learning_rate=1e-5": [MARKUP],
        "ON wor": ["worst"],
        "'--": [],
    }.items():
        assert titles(visitor.read("/training/all", words=words)) == wanted


def test_only_the_settings_that_a_model_was_trained_with_are_shown(visitor):
    assert "later" in resume(visitor.site.home.uri).recipe.stages
    table = visitor.read("/training/all")
    assert re.findall(r'data-setting="(.*?)">(.*?)<', table) == [
        ("learning_rate", one) for one in ("0.0", "1e-05", "0.0003")
    ]
    compared = visitor.read("/variants", model=["good", "worst"])
    assert "stages.finetune.learning_rate: 0.0, instead of 0.0003" in compared
    assert "later" not in compared


def test_a_loss_is_the_same_on_every_page(visitor):
    table = measurements(find_stored("good", visitor.site.home.uri, None).place.folder)
    loss, held_out = table["loss"][-1].as_py(), table["loss/held_out"][-1].as_py()  # A tenth is one step.
    for page in ("/training", "/training/model?name=good", "/variants?model=good&model=worst"):
        assert f">{held_out:.3f}" in visitor.read(page), page
        assert f"{loss:.3f}" in visitor.read(page), page


def test_names_and_notes_stay_text(visitor):
    ids = nextscale.Project(home=visitor.site.home.uri).catalogue("t2i/captioned")["sample_id"].to_pylist()
    pages = [visitor.read(path) for path in ("/training", "/variants", "/draw")]
    pages += [visitor.read("/training/model", name=MARKUP), visitor.read("/data/t2i/captioned", model=MARKUP)]
    pages.append("".join(visitor.read(f"/way/{one:016x}") for one in ids[:4]))
    for page in pages:
        assert html.escape(MARKUP) in page
        assert MARKUP not in page


def test_any_model_or_checkpoint_generates(visitor):
    def generate(model):
        answer = visitor.post(
            "/v1/images/generations", json={"prompt": "a red ring", "seed": 1, "model": model}
        )
        return answer.raise_for_status().json()["data"][0]["b64_json"]

    model = find_stored("good", visitor.site.home.uri, None).name
    assert f'value="{model}@3" selected>good@3<' in visitor.read("/draw", versus="good@3")
    assert generate("good") == generate(model) != generate("worst")
    assert generate("good@3") != generate("good")


def test_a_model_leads_to_the_records_that_it_was_trained_on(visitor):
    (records,) = addresses(visitor.read("/training/model", name="good"), "/data/")
    packs = nextscale.Project(home=visitor.site.home.uri).catalogue("packs/finetune").to_pylist()
    kept = {row["sample_id"] for row in packs if row["status"] == "kept"}
    assert 0 < len(visitor.sources(records)) == len(kept) < len(COLOURS)


def test_a_chart_gets_the_stored_values_on_each_axis(visitor):
    (lines, *_) = re.findall(r"data-lines='(.*?)'", visitor.read("/training/model", name="good"))
    url, table = (
        json.loads(lines)[0]["url"],
        measurements(find_stored("good", visitor.site.home.uri, None).place.folder),
    )
    losses = table["loss"].to_pylist()
    found = visitor.get(f"{url}&window=2&low=3&high=4").json()
    assert found["values"] == [[2, 3, 4, 5], losses[1:5]]
    assert found["smoothed"][1][0] == pytest.approx(sum(losses[:2]) / 2)
    assert visitor.get(f"{url}&x=tokens").json()["values"][0][-1] == sum(table["tokens"].to_pylist())
    minutes = visitor.get(f"{url}&x=minutes").json()["values"][0]
    assert 0 < minutes[0] < minutes[-1]


@pytest.mark.parametrize(
    ("fields", "field", "message"),
    [
        ({"learning_rate": "1e-4, abc"}, "learning_rate", "cannot be 'abc'"),
        ({"learning_rate": "1e30"}, "learning_rate", "less than 1e9"),
        ({"learning_rate": "0,001"}, "learning_rate", "could be one number or two"),
        ({"steps": "1,500"}, "steps", "could be one number or two"),
        ({"steps": ", ".join(map(str, range(1, 27))), "lora_rank": "0, 4"}, "steps", "make 52 trainings"),
        ({"start_from": "gone"}, "start_from", "no such model"),
        ({"name": "good"}, "name", "is already the name of"),
    ],
)
def test_a_wrong_launch_gets_one_line_for_its_field(visitor, fields, field, message):
    answer = visitor.post(
        "/training/launch", data={"stage": "finetune", **fields}, headers={"HX-Request": "true"}
    )
    assert (answer.status_code, answer.headers["X-Field"]) == (400, field)
    (line,) = html.unescape(answer.text).strip().splitlines()
    assert message in line
    assert visitor.site.commands.queue.read() == []


def test_a_sweep_waits_for_a_training_that_the_pages_did_not_start(home):
    form = {
        "stage": "finetune",
        "learning_rate": "1e-4, 0.0001, 2e-4",
        "steps": "100,200",
        "name": "s",
        "start_from": "good",
    }
    with shown_progress(f"{home}/checkpoints/finetune/0123456789abcdef"), visit(home) as visitor:
        visitor.post("/training/launch", data=form).raise_for_status()
        queued = visitor.site.commands.queue.read()
        assert [one.name for one in queued] == ["s-1e-4-100", "s-1e-4-200", "s-2e-4-100", "s-2e-4-200"]
        assert {one.given.start_from for one in queued} == {find_stored("good", home, None).name}
        assert visitor.site.commands.told() is None


@pytest.mark.parametrize(("restart", "is_kept"), [(6, False), (5, True)])
def test_a_launch_drops_only_the_restarts_that_continuing_a_model_added(home, restart, is_kept):
    begin(home, None, [S + "steps=12", S + f"restarts=[{restart}]"])
    with visit(home) as visitor:
        plan = visitor.read("/training/plan", stage="finetune", learning_rate="1e-3")
    assert ("warms up again" in plan) == is_kept
    assert ("stages.finetune.restarts: []" in plan) != is_kept
