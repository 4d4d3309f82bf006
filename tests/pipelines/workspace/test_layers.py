"""A recipe runs as it is written: each layer sets its own values, and the home stores the layers."""

import json
import random
import shutil
import warnings

import pytest
import torch
import yaml
from PIL import Image
from tests.published import replace_local_folder
from tests.releases.fingerprints import of_asset, of_sources
from tests.shipped_recipes import list_required_settings

import nextscale
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.notices import Notice
from nextscale.infra.plugins.settings import plugins_in
from nextscale.infra.plugins.trust import is_trusted
from nextscale.jobs.recipe import includes
from nextscale.jobs.recipe.merge import flatten, get_value
from nextscale.pipelines.api.announcements import describe_unused_sources
from nextscale.pipelines.project import load_recipe, project_from_environment
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.recipes import drafting
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED, adopt_recipe, shipped_recipes
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes, to_json
from nextscale.pipelines.workspace.recipes.variants import apply_changes

IMAGES, STEPS = "sources.t2i.uri=images", "stages.pretrain.steps"
MAX_PACKS = "stages.pretrain.packing.max_packs"
MAX_STEPS = "stages.pretrain.readings.max_steps"
FLOWERS, VIDEOS = "model.pretrained=flowers-v2", "sources.video.uri=videos"
FITTED = [("photos",), ("folder",), ("finetune", FLOWERS), ("finetune", "sources.edit.uri=edits")]


@pytest.fixture(autouse=True)
def _machine(monkeypatch, tmp_path):
    """A folder of images, no GPU, a hub with every model, and homes that need no Dagster."""
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    replace_local_folder(monkeypatch, lambda name, weights=True: None)
    monkeypatch.setattr(Workspace, "remember_outputs", lambda self: None)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "images").mkdir()
    Image.new("RGB", (400, 400)).save(tmp_path / "images/0.png")


def read(recipe, *settings, home="home", **options):
    return draft_with_fit(home, recipe, settings, **options)


def run(recipe, *settings, **options):
    (workspace := read(recipe, *settings, **options)).keep_recipe()
    return workspace.recipe


def explain(key=None, **options):
    values = nextscale.Project(home="home", **options).recipe(key)
    return {one["key"]: (one["value"], one["origin"]) for one in values}


def list_keys(values):
    """Every dotted key of a recipe, also those of its sections. The keys in a variant cannot be named."""
    leaves = [key.split(".") for key, _ in flatten({**values, "variants": {}})]
    return sorted({".".join(names[: end + 1]) for names in leaves for end in range(len(names))})


def find_keys_that_change_something(name, own, count):
    before = run(name, *own)
    values, rng = to_json(before), random.Random(f"{name} {own}")
    del values["fit"]  # A resolved recipe has only the fit's values. `fit=null` would turn the fit off.
    keys, wrong = [key for key in list_keys(values) if key.partition(".")[0] in values], {}
    for key in rng.sample(keys, min(count, len(keys))):
        setting = f"{key}={json.dumps(get_value(values, key))}"
        after = read(name, *own, setting) if rng.random() < 0.8 else read(None, setting)
        if after.recipe != before:
            wrong[key] = list_changes(before, after.recipe)
    return wrong


@pytest.mark.parametrize(
    "count", [pytest.param(2, id="sample"), pytest.param(40, marks=pytest.mark.integration, id="many")]
)
@pytest.mark.parametrize("name", list(shipped_recipes()))
def test_setting_a_key_to_its_value_changes_nothing(name, count):
    assert find_keys_that_change_something(name, list_required_settings(name), count) == {}


@pytest.mark.chaos
@pytest.mark.parametrize("command", [*FITTED, ("finetune", "sources.t2i=null", VIDEOS)], ids=" ".join)
def test_no_key_of_a_fitted_recipe_changes_anything_when_set_to_its_value(command):
    assert find_keys_that_change_something(command[0], command[1:], 10_000) == {}


@pytest.mark.parametrize("setting", ["mixture.t2i={}", "mixture={{t2i: {}}}"])
@pytest.mark.parametrize(("weight", "is_limited"), [(1, True), (2, False)])
def test_only_another_weight_turns_the_limits_off(setting, weight, is_limited):
    setting = f"stages.finetune.{setting.format(weight)}"
    before, (key, text) = run("finetune", IMAGES), setting.split("=")
    recipes = {
        "named": read("finetune", IMAGES, setting).recipe,
        "stored": read(None, setting).recipe,
        "variant": apply_changes(before, {key: yaml.safe_load(text)}, "recipe.yaml", "home"),
        "file": load_recipe(str(SHIPPED / "finetune.yaml"), [setting]),
    }
    found = {way: one.stages["finetune"].readings.rebalance for way, one in recipes.items()}
    assert found == dict.fromkeys(recipes, is_limited)


def test_that_check_notices_a_recipe_whose_format_loses_defaults(tmp_path):
    text = (SHIPPED / "photos.yaml").read_text().replace("format: 3", "format: 2")
    (tmp_path / "old.yaml").write_text(text)
    before = run("old.yaml", IMAGES)
    name, words = next(iter(before.curation.subject.words.items()))
    setting = f"curation.subject.words.{name}={json.dumps(words)}"
    assert read("old.yaml", IMAGES, setting).recipe != before
    assert read("photos", IMAGES, setting).recipe == read("photos", IMAGES).recipe


@pytest.mark.parametrize(
    ("name", "setting"),
    [
        ("photos", "levels.photo.cell=8"),
        ("folder", "levels.256.cell=8"),
        ("folder", "stages.pretrain_256.workers=1"),
        ("folder", "stages.pretrain_256.packing.held_out=0.12"),
        ("folder", "tokenizer.preset=photo"),
    ],
)
def test_a_new_home_gets_its_fit_if_a_setting_repeats_a_value(name, setting):
    same = read(name, IMAGES, setting, explains=True)
    assert same.recipe == read(name, IMAGES).recipe
    assert not [line for line in same.notes if line.startswith("derived")]


@pytest.mark.parametrize("has_gpu", [False, True])
@pytest.mark.parametrize("command", FITTED, ids=" ".join)
def test_a_copy_of_a_shipped_recipe_runs_as_its_name_does(command, has_gpu):
    name, *own = command
    shutil.copy(drafting.list_shipped_files()[name], "mine.yaml")
    named, copied = (read(one, IMAGES, *own, has_gpu=has_gpu) for one in (name, "mine.yaml"))
    assert (copied.recipe, copied.fit_note) == (named.recipe, named.fit_note)
    assert named.recipe != read(name, IMAGES, *own, "fit=null", has_gpu=has_gpu).recipe
    assert read(name, IMAGES, *own, "name=other", has_gpu=has_gpu).recipe.stages == named.recipe.stages


def test_a_deployment_of_a_copied_file_gets_the_fit_too(monkeypatch, tmp_path):
    shutil.copy(SHIPPED / "photos.yaml", "mine.yaml")
    monkeypatch.setenv("NEXTSCALE_RECIPE", "mine.yaml")
    monkeypatch.setenv("NEXTSCALE_HOME", str(tmp_path / "home"))
    project = project_from_environment()
    assert project.recipe == read("photos").recipe
    with project.around_step():
        assert resume("home").recipe == project.recipe


def test_a_value_comes_from_the_last_layer_that_sets_it(tmp_path):
    key = "stages.finetune.readings.min_steps"
    text = (SHIPPED / "finetune.yaml").read_text()
    line = text[: text.index("min_steps: 250")].count("\n") + 1
    rule = f"  pixels: [128]\n  rules:\n    mine: {{values: {{{key}: 33}}}}\n"
    (tmp_path / "mine.yaml").write_text(text.replace("  rules:\n", rule))
    for recipe, settings, expected in [
        ("finetune", [], (250, f"finetune.yaml:{line}")),
        ("finetune", [FLOWERS], (400, "base model flowers-v2/finetune.json")),
        ("mine.yaml", [FLOWERS], (33, "fit: rule mine")),
        ("mine.yaml", [FLOWERS, f"{key}=7"], (7, "--set")),
    ]:
        run(recipe, *settings)
        assert explain(key) == {key: expected}
    assert explain("stages.finetune.zero_stage") == {"stages.finetune.zero_stage": (1, "default")}
    assert "stages.finetune.zero_stage" not in explain()
    assert explain()["tokenizer.pretrained"] == ("flowers-v2", "base model flowers-v2")


@pytest.mark.parametrize(
    ("name", "setting", "derived"),
    [
        ("photos", "levels.photo.schedule=[1, 2, 4]", []),
        ("photos", "model.preset=small", []),
        ("photos", "stages.pretrain.epochs=2", []),
        ("folder", "stages.pretrain_256.epochs=2", ["stages.pretrain_256.steps"]),
        ("photos", "stages.pretrain.mixture.t2i=2", ["stages.pretrain.readings.rebalance"]),
        ("photos", "stages.pretrain.workers=2", ["stages.pretrain.threads"]),
        ("folder", "levels.256.pad=false", []),
        ("folder", "levels.256.schedule=table14", ["levels.256.scales"]),
        ("folder", "tokenizer.autoencoder=we/vae", []),
        ("folder", "model.preset=small", []),
        ("folder", "tokenizer.decoder.steps=40", []),
        ("folder", "curation.subject.min_similarity=0.5", []),
        ("folder", "stages.pretrain_256.packing.held_out=0.2", ["stages.alignment.packing.held_out"]),
        ("folder", "stages.alignment.packing.held_out=0", ["stages.pretrain_256.packing.held_out"]),
        ("folder", "curation.t2i.embedding={}", ["curation.subject.encoder"]),
        ("demo", "sources.t2i.count=9", []),
    ],
)
def test_a_setting_changes_only_derived_values_and_says_so(monkeypatch, name, setting, derived):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0, 1}, raising=False)
    before, key = run(name), setting.partition("=")[0]
    for recipe in (name, None):
        after = read(recipe, setting, explains=True)
        others = [one for one in list_changes(before, after.recipe) if not key.startswith(one)]
        assert others == derived
        said = [line for line in after.notes if line.startswith("derived")]
        assert said == [f"derived: {key} also changes {one}" for one in derived]


@pytest.mark.parametrize(
    ("name", "settings", "hider"),
    [
        ("photos", ["model.preset=small"], "model.sizes (hidden 128, layers 4"),
        ("photos", ["tokenizer.pixel.steps=5"], "tokenizer.autoencoder is set"),
        ("photos", ["device=cpu"], "tokens.device"),
        ("photos", ["curation.video.crop_bars=true"], "sources.video is not set"),
        ("photos", ["seeds=[1, 2]", "seed=3"], "seeds is set"),
        ("photos", [f"{STEPS}=5", "stages.pretrain.epochs=1"], "stages.pretrain.epochs is set after it"),
        ("photos", ["tokens.views.count=5", "tokens={}"], "tokens is set after it"),
        ("folder", ["tokenizer.semantic.steps=5"], "needs a semantic encoder"),
        ("finetune", [FLOWERS, "replay.images=512"], "replay.share is 0"),
        ("finetune", ["replay.share=0", "replay.images=5"], "replay.share is 0"),
    ],
)
def test_a_setting_that_another_value_hides_is_reported(name, settings, hider):
    run(name, IMAGES, has_gpu=True)
    (warning,) = [line for line in read(None, *settings, explains=True).notes if line.startswith("warning")]
    assert hider in warning


def test_a_larger_preset_never_makes_the_model_smaller():
    fitted = run("photos", IMAGES, has_gpu=True).model
    assert run(None, "model.preset=small").model.sizes == fitted.sizes
    alone = read("photos", IMAGES, "model.preset=small", "model.sizes=null", explains=True)
    assert (alone.recipe.model.sizes, alone.notes) == (None, ())


@pytest.mark.parametrize("is_resumed", [False, True])
@pytest.mark.parametrize(
    ("name", "family", "source"),
    [
        ("photos", "edit", "{uri: edits}"),
        ("photos", "thinking", "{kind: jsonl, uri: thoughts}"),
        ("photos", "video", "{uri: videos}"),
        ("one-gpu", "edit", "{uri: edits}"),
    ],
)
def test_a_source_is_enough_to_curate_its_family(name, family, source, is_resumed):
    stage = list(run(name).stages)[-1]
    recipe = run(None if is_resumed else name, f"sources.{family}={source}")
    assert f"{family}/scored" in {one.key for one in job_assets(recipe)}
    (warning,) = describe_unused_sources(recipe)
    assert warning.startswith(f"no stage trains on sources.{family}")
    mixed = run(None, f"stages.{stage}.mixture.{family}=0.2")
    assert mixed.stages[stage].mixture == recipe.stages[stage].mixture | {family: 0.2}
    assert not list(describe_unused_sources(mixed))


def test_a_file_of_format_2_curates_a_source_only_if_a_stage_needs_it(tmp_path):
    (tmp_path / "old.yaml").write_text(
        (SHIPPED / "photos.yaml").read_text().replace("format: 3", "format: 2")
    )
    edits, old = "sources.edit.uri=edits", "old.yaml"
    mixed = "stages.pretrain.mixture={t2i: 0.8, edit: 0.2}"
    assert read(old, IMAGES, edits).recipe.curation.edit is None
    assert read(old, IMAGES, edits, mixed).recipe.curation.edit
    with pytest.raises(UserError, match=r"mixes edit, but curation\.edit is null"):
        read("photos", edits, mixed, "curation.edit=null")


def test_settings_add_up_until_one_is_taken_back_or_the_recipe_is_named():
    plain = run("photos", IMAGES)
    run(None, f"{STEPS}=77")
    assert run(None, "seed=3").stages["pretrain"].steps == 77
    assert list_changes(plain, run(None, unset=[STEPS])) == {"seed": 3}
    with pytest.warns(Notice, match="there is no such setting"):  # The same command works again.
        assert list_changes(plain, run(None, unset=[STEPS])) == {"seed": 3}
    assert run("photos", IMAGES) == plain


@pytest.mark.parametrize(
    ("key", "message"),
    [
        ("stages.pretrain.step", f"Did you mean '{STEPS}'"),
        ("steps", f"Did you mean '{STEPS}'"),
        (f"{STEPS}=77", f"Did you mean '{STEPS}'"),
        ("tokens.views.count", "Use --unset tokens.views"),
    ],
)
def test_taking_back_a_wrong_key_names_the_right_one(key, message):
    run("photos", IMAGES, f"{STEPS}=77", "tokens.views={count: 2}")
    with pytest.raises(UserError, match=message):
        read(None, unset=[key])


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        ("model.sizes.layers=2", "model.pretrained=./qwen"),
        ("model={preset: small}", "model.pretrained=./qwen"),
        ("vlm={kind: transformers, model: we/vlm}", "vlm.kind=source"),
        (f"{STEPS}=5", "stages.pretrain.epochs=2"),
    ],
)
def test_a_later_command_replaces_an_earlier_setting_that_excludes_it(earlier, later):
    run("photos", IMAGES, earlier)
    key, _, value = later.partition("=")
    recipe = run(None, later)
    assert str(get_value(to_json(recipe), key)).removesuffix(".0") == value
    assert list_changes(recipe, run(None, "seed=1")) == {"seed": 1}
    assert explain(key)[key][1] == "--set"


@pytest.mark.parametrize(
    ("name", "setting"),
    [
        ("photos", "stages.pretrain.epochs=3"),
        ("photos", "stages.pretrain.workers=2"),
        ("photos", "model.pretrained=builtin"),
        ("folder", "model.pretrained=builtin"),
        ("folder", "levels.256.cell=16"),
        ("finetune", FLOWERS),
    ],
)
def test_an_adopted_recipe_needs_only_the_setting_that_made_it(name, setting):
    before, key = run(name, IMAGES), setting.partition("=")[0]
    values, home = explain(), resume("home").home
    adopted = adopt_recipe(home, read(None, setting).recipe, "adopted")
    assert [one.key for one in adopted.layers.current.settings] == ["sources.t2i.uri", key]
    assert read(None, unset=[key]).recipe == before
    adopt_recipe(home, before, "adopted")
    assert explain() == values


@pytest.mark.parametrize(
    ("name", "first", "then", "unset"),
    [
        ("photos", ["model.preset=small"], "model.pretrained=builtin", "model.pretrained"),
        ("finetune", [VIDEOS], IMAGES, "sources.t2i.uri"),
        ("photos", [], "fit=null", "fit"),
        ("photos", [], "fit.max_cpu_pixels=256", "fit"),
    ],
)
def test_taking_back_a_setting_restores_what_was_derived_from_it(name, first, then, unset):
    before = run(name, *first)
    (changed := read(None, then, explains=True)).keep_recipe()
    assert any(line.startswith("derived") for line in changed.notes)
    assert read(None, unset=[unset]).recipe == before != changed.recipe


def test_another_device_keeps_the_fit_and_says_so():
    before = run("photos", IMAGES)
    changed = read(None, "device=cuda", explains=True)
    assert list_changes(before, changed.recipe) == {"device": "cuda"}
    assert "add --fit auto" in changed.notes[0]
    assert read(None, "device=cuda", asked="auto", explains=True).notes == ()


def test_relative_paths_and_plug_ins_keep_their_meaning_in_another_folder_and_after_a_move(
    tmp_path, monkeypatch
):
    (tmp_path / "project").mkdir()
    shutil.move("images", "project")
    (tmp_path / "project/mine.py").write_text("def blue(images):\n    return [0 for _ in images]\n")
    monkeypatch.chdir("project")
    before = run("photos", IMAGES, "curation.t2i.scores.blue={target: 'mine.py:blue'}")
    monkeypatch.chdir(tmp_path)
    assert list_changes(before, run(None, "seed=1", home="project/home")) == {"seed": 1}
    shutil.move("project", "moved")
    moved = run(None, "seed=2", home="moved/home")
    assert moved.sources.t2i.uri == str(tmp_path / "moved/images")
    assert moved.curation.t2i.scores["blue"].code.folder == str(tmp_path / "moved")
    origins = {one["key"]: one["origin"] for one in nextscale.Project(home="moved/home").recipe()}
    assert (origins["sources.t2i.uri"], origins[MAX_STEPS]) == ("--set", "fit: rule cpu")
    assert run(None, IMAGES, home="moved/home").sources.t2i.uri == str(tmp_path / "images")


def test_an_upgrade_of_a_shipped_recipe_changes_only_new_homes(tmp_path, monkeypatch):
    before = run("photos", IMAGES)
    run("demo")
    newer = shutil.copytree(SHIPPED, tmp_path / "newer")
    text = (newer / "photos.yaml").read_text()
    (newer / "photos.yaml").write_text(text.replace(": 4000", ": 2000"))
    included = newer / "unified-scratch.yaml"
    included.write_text(included.read_text().replace("passes: 16", "passes: 4"))
    monkeypatch.setattr(includes, "SHIPPED", newer)
    assert run("photos", IMAGES) == run(None, asked="auto") == before
    assert list_changes(before, read("photos", IMAGES, home="new").recipe) == {
        "model.passes": 4,
        MAX_STEPS: 2000,
        MAX_PACKS: 2000,
    }


def test_an_edit_of_the_users_own_file_applies_also_to_its_fit(tmp_path):
    shutil.copy(SHIPPED / "photos.yaml", "mine.yaml")
    before, file = run("mine.yaml", IMAGES), tmp_path / "mine.yaml"
    assert run("mine.yaml", IMAGES, has_gpu=True) == before
    file.write_text(file.read_text().replace("model: {", "model: {passes: 4, ").replace(": 4000", ": 2000"))
    assert list_changes(before, run("mine.yaml", IMAGES)) == {
        "model.passes": 4,
        MAX_STEPS: 2000,
        MAX_PACKS: 2000,
    }
    file.write_text(file.read_text().replace("  pretrain:\n", "  main:\n").replace("[pretrain]", "[main]"))
    with pytest.raises(UserError, match=r"mine\.yaml:\d+: fit\.rules\.cpu sets stages\.pretrain, .* main"):
        read("mine.yaml", IMAGES)


def test_a_wrong_value_in_a_rule_is_blamed_on_the_rule(tmp_path):
    (tmp_path / "mine.yaml").write_text((SHIPPED / "photos.yaml").read_text().replace(": 4000", ": many"))
    with pytest.raises(UserError, match=f"fit: rule cpu: {MAX_STEPS}"):
        read("mine.yaml", IMAGES)


def test_an_edit_of_the_stored_recipe_is_kept(tmp_path):
    run("photos", IMAGES)
    current = tmp_path / "home/recipes/current.yaml"
    current.write_text(current.read_text().replace("max_steps: 4000", "max_steps: 5500"))
    assert run(None, "seed=1").stages["pretrain"].readings.max_steps == 5500
    assert explain(MAX_STEPS)[MAX_STEPS] == (5500, "a change of the stored recipe")


def test_a_home_whose_base_model_is_gone_still_takes_settings(tmp_path):
    shutil.copytree(SHIPPED.parents[1] / "model/weights/flowers-v2", "base")
    before = run("finetune", IMAGES, "model.pretrained=./base")
    shutil.rmtree("base")
    assert list_changes(before, run(None, "seed=1")) == {"seed": 1}


@pytest.mark.parametrize(
    "content", ["", "{", "[]", "{}", '{"current": {"file": 3}}', "[" * 100_000], ids=lambda text: text[:9]
)
def test_a_damaged_file_of_layers_is_named_and_never_overwritten(tmp_path, content):
    before, file = run("photos", IMAGES, f"{STEPS}=77"), tmp_path / "home/recipes/layers.json"
    drafted = read(None, "seed=1")
    file.write_text(content)
    for command in (lambda: run(None), lambda: run(None, "seed=1"), lambda: run("demo"), drafted.keep_recipe):
        with pytest.raises(UserError, match=r"layers\.json: .* is damaged\. Restore it, or move it away"):
            command()
    assert (file.read_text(), resume("home").recipe) == (content, before)
    file.unlink()
    assert run(None) == before
    assert list_changes(before, run(None, "seed=1")) == {"seed": 1}


def test_the_layers_of_a_newer_release_are_refused(tmp_path):
    run("photos", IMAGES)
    (tmp_path / "home/recipes/layers.json").write_text('{"format": 5}')
    with pytest.raises(UserError, match="Upgrade nextscale"):
        run(None, "seed=1")


@pytest.mark.parametrize(
    "options", [{"asked": "256"}, {"unset": [STEPS]}, {"overrides": ["seed=1"]}, {"recipe": "demo"}], ids=str
)
def test_a_kill_while_the_layers_are_stored_loses_nothing(tmp_path, monkeypatch, options):
    def change():
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", Notice)
            draft_with_fit("home", **{"recipe": None} | options).keep_recipe()
        return {one: one.read_bytes() for one in (tmp_path / "home").rglob("*") if one.is_file()}

    def until_killed(uri, data):
        if not allowed:
            raise KeyboardInterrupt
        allowed.pop()
        publish(uri, data)

    run("photos", IMAGES, f"{STEPS}=77")
    shutil.copytree("home", "before")
    values, publish, wanted = explain(), storage.publish_bytes, change()
    for writes in range(3):  # The layers, the archived recipe and the current recipe are written.
        shutil.rmtree("home")
        shutil.copytree("before", "home")
        allowed = list(range(writes))
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            patch.setattr(storage, "publish_bytes", until_killed)
            change()
        assert explain() == values
        assert change() == wanted


@pytest.mark.parametrize("place", ["shipped", "fit", "hidden"])
def test_a_plug_in_in_the_layers_of_a_strangers_home_is_not_trusted(tmp_path, place):
    (tmp_path / "theirs.py").write_text("def score(images):\n    return [0 for _ in images]\n")
    run("photos", IMAGES)
    file, key = tmp_path / "home/recipes/layers.json", "curation.t2i.scores.theirs"
    layers, plugin = json.loads(file.read_text()), {"target": "theirs.py:score"}
    setting = {"key": key, "text": json.dumps(plugin)}
    layers["shipped"]["photos"]["kept"] += [setting] * (place == "shipped")
    for fit in layers["fits"].values() if place == "fit" else ():
        fit["parts"]["cpu"][key] = plugin
    if place == "hidden":
        layers["current"]["file"]["kept"].append(setting)
        layers["current"]["settings"].append({"key": "curation.t2i.scores", "text": "{}"})
    file.write_text(json.dumps(layers))
    shutil.copy(SHIPPED / "photos.yaml", "mine.yaml")
    recipe = {"shipped": "photos", "fit": "mine.yaml"}.get(place)
    ((_, found),) = plugins_in(run(recipe, IMAGES, unset=["curation.t2i.scores"] * (recipe is None)))
    assert not is_trusted(found)
    ((_, found),) = plugins_in(run(None, f"{key}.max=1"))
    assert not is_trusted(found)
    ((_, found),) = plugins_in(run(None, f"{key}={json.dumps(plugin)}"))
    assert is_trusted(found)


@pytest.mark.parametrize(
    "command",
    [
        *FITTED,
        ("finetune", "sources.t2i=null", VIDEOS),
        ("photos", "format=1", "metrics={}", "curation.t2i.topics.taxonomy={a.b: [x]}", "name='007'"),
        *(
            pytest.param((name, *list_required_settings(name)), marks=pytest.mark.integration)
            for name in shipped_recipes()
        ),
    ],
    ids=" ".join,
)
def test_a_short_recipe_gives_the_same_fingerprints_in_a_new_home(tmp_path, command):
    def fingerprints(recipe):
        return of_sources(recipe) | {asset.key: of_asset(asset, recipe) for asset in job_assets(recipe)}

    before = run(*command)
    nextscale.Project(home="home").save_recipe("short.yaml")
    after = read("short.yaml", home="new", has_gpu=True).recipe
    assert (after, fingerprints(after)) == (before, fingerprints(before))
    lines = [
        len((tmp_path / one).read_text().splitlines()) for one in ("short.yaml", "home/recipes/current.yaml")
    ]
    assert lines[0] < 0.6 * lines[1]
