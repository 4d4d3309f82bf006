"""The Settings page changes plain values, refuses anything that could name code, and loses no tab's edit."""

import html
import re
from dataclasses import replace

import pytest
from tests.pipelines.pages.test_pages import Visitor, addresses, visit
from tests.unfitted import begin

from bench.data.hearts_data import write_hearts
from nextscale.pipelines.pages.settings.setting_fields import list_fields
from nextscale.pipelines.pages.training.launch_form import check_entry, fields_of, read_sweep
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue
from nextscale.pipelines.workspace.home import resume

pytestmark = pytest.mark.integration

STEPS, RATE = "stages.pretrain.steps", "stages.pretrain.learning_rate"
PLUGIN = "{target: 'mine.py:score'}"


@pytest.fixture(scope="module")
def visitor(tmp_path_factory):
    root = tmp_path_factory.mktemp("settings")
    write_hearts(root / "hearts")
    (root / "mine.py").write_text("def score(items): return [1] * len(items)")
    settings = [
        f"sources.t2i.uri={root}/hearts",
        f"curation.t2i.scores.mine={{target: '{root}/mine.py:score'}}",
        "vlm={kind: vllm, model: some/model}",
    ]
    with visit(begin(str(root / "home"), "photos", settings).home) as visitor:
        yield visitor


def read_recipe(visitor):
    return resume(visitor.site.home.uri).recipe


def open_form(visitor, **query):
    """Return the fields that a browser would send from an unedited page."""
    page = visitor.read("/settings", **query)
    shown = re.findall(r'name="was:(.*?)" value="(.*?)"', page)
    return {prefix + key: html.unescape(text) for key, text in shown for prefix in ("", "was:")}


def save(visitor, key, text):
    field = list_fields(read_recipe(visitor)).get(key)
    return visitor.post("/settings", data={key: text, f"was:{key}": field.text if field else ""})


def test_every_shown_value_can_be_saved_as_it_is(visitor):
    fields = [one for one in list_fields(read_recipe(visitor)).values() if one.kind in ("yaml", "text")]
    assert len(fields) > 200
    answer = visitor.post("/settings/preview", data={one.key: one.text for one in fields[::12]})
    assert answer.is_success, answer.text
    assert all(one.text in one.choices for one in fields if one.choices)


def test_two_tabs_lose_nothing(visitor):
    tab = open_form(visitor)
    visitor.post("/settings", data=tab | {STEPS: "70"}).raise_for_status()
    assert "Set by the Settings page" in visitor.post("/settings", data=tab | {RATE: "1e-9"}).text
    assert "was changed to 70" in visitor.post("/settings", data=tab | {STEPS: "80"}).text
    assert "was changed to 70" in visitor.post("/recipe/unset", data={"key": STEPS, "was": "60"}).text
    stage = read_recipe(visitor).stages["pretrain"]
    assert (stage.steps, stage.learning_rate) == (70, 1e-9)


@pytest.mark.parametrize(
    ("key", "text"),
    [
        ("curation.t2i.scores.mine.target", "os:system"),
        ("curation.t2i.scores.mine.options", "{a: 1}"),
        ("curation.t2i.scores.mine.timeout", "5"),
        ("curation.edit.scores", f"{{mine: {PLUGIN}}}"),
        ("curation", f"{{t2i: {{scores: {{other: {PLUGIN}}}}}}}"),
        ("curation.t2i.captions.by", PLUGIN),
        ("curation.t2i.main_subject", "{encoder: other/model}"),
        ("sources.edit", PLUGIN),
        ("variants", f"{{a: {{curation.t2i.scores.other: {PLUGIN}}}}}"),
        ("variants.a", "{vlm.command: [other]}"),
        ("fit", "{rules: {a: {values: {vlm.command: [other]}}}}"),
        ("vlm.command", "[other]"),
        ("vlm.kind", "transformers"),
        ("benchmarks", "{a: {kind: lmms_eval, python: other, tasks: [a]}}"),
        ("model.pretrained", "builtin"),
    ],
)
def test_no_key_that_can_name_code_is_set(visitor, key, text):
    before = read_recipe(visitor)
    for answer in (save(visitor, key, text), visitor.post("/settings/preview", data={key: text})):
        assert answer.status_code == 400
        assert re.search("cannot be changed in the browser|is no setting|must be one of", answer.text)
    assert read_recipe(visitor) == before


@pytest.mark.parametrize(
    ("key", "text"),
    [
        (STEPS, PLUGIN),
        (STEPS, "-1"),
        (RATE, ".nan"),
        ("stages.pretrain.mixture", "{t2i: ["),
        ("nightly.cron", "0 0 30 2 *"),
        ("nightly.cron", "0 0 2 * * *"),
        ("nightly.timezone", "Berlin"),
    ],
)
def test_an_invalid_value_is_reported_at_its_field(visitor, key, text):
    before, answer = read_recipe(visitor), save(visitor, key, text)
    assert (answer.status_code, answer.headers["X-Field"]) == (400, key)
    assert read_recipe(visitor) == before


def test_text_stays_text(visitor):
    text = '{folder}: "><b>photo</b> #1'
    save(visitor, "curation.t2i.captions.fallback", text).raise_for_status()
    assert read_recipe(visitor).curation.t2i.captions.fallback == text
    assert text in open_form(visitor, words="fallback").values()
    save(visitor, "nightly.cron", "@daily").raise_for_status()
    assert "On the schedule @daily" in visitor.read("/")


def test_a_section_is_switched_off_and_gets_its_values_back(visitor):
    before = read_recipe(visitor).metrics
    form = open_form(visitor, words="metrics") | {"metrics": "off", "metrics.samples": "40"}
    visitor.post("/settings", data=form).raise_for_status()
    assert read_recipe(visitor).metrics is None
    save(visitor, "metrics", "on").raise_for_status()
    assert read_recipe(visitor).metrics == before != type(before)()


def test_the_shared_ui_has_no_settings(visitor):
    guest = Visitor(replace(visitor.site, read_only=True))
    assert not addresses(guest.read("/"), "/settings")
    answers = guest.get("/settings"), guest.post("/settings"), guest.post("/settings/preview")
    assert {one.status_code for one in answers} == {404}


def test_an_inspection_survives_reloading_but_cannot_undo_a_later_edit(visitor):
    path = read_recipe(visitor).sources.t2i.uri
    address = visitor.post("/start/inspect", data={"path": path}).headers["HX-Push-Url"]
    offer = addresses(visitor.read(address), "/start", "action")[0]
    save(visitor, "seed", "5").raise_for_status()
    assert "has changed since this inspection" in visitor.post(offer).text
    assert addresses(visitor.read(address), "/start", "action")[0] != offer
    assert "Choose a recipe" not in visitor.read(f"{address}-expired")


@pytest.mark.parametrize(("weight", "is_changed"), [("0.870", False), ("0.5", True)])
def test_a_value_that_is_only_written_differently_is_no_change_of_a_launch(visitor, weight, is_changed):
    workspace = resume(visitor.site.home.uri)
    fields = fields_of(workspace.recipe, "pretrain")
    share = next(field for field in fields if field.endswith("t2i"))
    form = {"stage": "pretrain", share: weight, "learning_rate": f"{float(fields['learning_rate']):e}"}
    (entry,) = read_sweep(workspace, visitor.site.home.look(), form)
    assert (list(entry.given.to_dict()), entry.adopts) == (["mixture"] * is_changed, not is_changed)
    assert check_entry(workspace, entry).workspace.recipe.stages["pretrain"].readings.rebalance != is_changed


def test_the_downloaded_recipe_has_no_secrets_of_urls(tmp_path):
    vlm = "vlm={kind: openai, model: m, base_url: 'https://jane:hunter2@a.test/v1?token=5ec7e7&version=2'}"
    home = begin(str(tmp_path / "home"), "demo", [vlm]).home
    with visit(home) as visitor:
        (tmp_path / "mine.yaml").write_text(visitor.get("/recipe.yaml").text)
    assert "hunter2" in resume(home).recipe.vlm.base_url
    again = begin(str(tmp_path / "other"), str(tmp_path / "mine.yaml"))
    assert again.recipe.vlm.base_url == "https://a.test/v1?version=2"


def test_the_nightly_time_outlasts_another_recipe(tmp_path, monkeypatch):
    monkeypatch.setattr(LaunchQueue, "advance", lambda _: None)
    write_hearts(tmp_path / "hearts")
    home = begin(str(tmp_path / "home"), "demo", ["nightly={cron: 30 4 * * *, timezone: Asia/Tokyo}"]).home
    with visit(home) as visitor:
        before = read_recipe(visitor)
        page = visitor.post("/start/inspect", data={"path": str(tmp_path / "hearts")}).text
        visitor.post(addresses(page, "/start", "action")[1]).raise_for_status()
        after = read_recipe(visitor)
    assert (after.name, after.nightly) == ("folder", before.nightly)


def test_a_missing_bracket_and_an_emptied_field_are_explained(visitor):
    assert "[a cat, a dog]" in save(visitor, "evaluation.prompts", "a cat, a dog").text
    assert "cannot be empty" in save(visitor, "nightly.timezone", "").text
