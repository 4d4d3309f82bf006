"""Commands resolve to the recipes that releases recorded for them, in new homes and in their own homes."""

import re
import shutil
from dataclasses import replace
from functools import lru_cache

import pytest
import yaml
from tests.releases.resolved_recipes import (
    CASES,
    CASES_SINCE_0_5,
    CLUSTER,
    Command,
    execute,
    read_case,
    write_images,
)
from tests.releases.test_fingerprints import RECORDED, changed

import nextscale
from nextscale.assets.home.history.recipes import replace_current
from nextscale.infra.errors import UserError
from nextscale.jobs.common.recipe import read_recipe
from nextscale.jobs.common.recipe.merge import flatten, is_within
from nextscale.pipelines.compat.shipped_recipes import EARLIER_RECIPES, read_earlier_recipe
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED, draft

pytestmark = [pytest.mark.integration, pytest.mark.core]

QUALITY = "model.passes curation.t2i.main_subject"
ON_A_CPU = "stages.pretrain.threads"
FOLDER_MODEL = "model tokens.self_correction stages evaluation"
FOLDER_ON_A_GPU = (
    "tokens.device stages.pretrain_256.workers "
    "stages.alignment.packing.min_balance stages.pretrain_256.packing.min_balance"
)
CHANGED_SINCE_0_5 = {
    # A training has one worker for each GPU, and tokens are extracted there.
    "folder, gpu": FOLDER_ON_A_GPU,
    "folder, gpu, many": FOLDER_ON_A_GPU,
    # A cluster gets the rules for its nodes, but not the limits of a single CPU machine.
    "photos, cluster": "stages.pretrain.threads",
    "folder, cluster": f"{FOLDER_MODEL} levels tokenizer curation",
    "unified, cluster": "reinforcement.threads",
    "unified, cluster, 256": "curation metrics reinforcement tokens.views.flip",
    "unified, cluster, cuda": "curation family_evaluation levels metrics model reinforcement stages "
    "tokens.device",
}
"""The keys and sections in which a new home differs on purpose from one of 0.5.0."""

# GRPO in `unified` has a small decoder, and other rewards.
for _name in (name for name in CASES_SINCE_0_5 if name.startswith("unified")):
    _grpo = "" if _name == "unified, only edits" else "reinforcement"
    CHANGED_SINCE_0_5[_name] = f"{CHANGED_SINCE_0_5.get(_name, '')} tokenizer.small_decoder {_grpo}"

# At 128 pixels on CPUs, `unified` continues the base model. A single machine also asks the VLM less.
FROM_BASE = "model levels.photo tokenizer.pretrained stages evaluation"
for _name in ("unified", "unified, many", "unified, edits too", "unified, only edits", "unified, workers"):
    CHANGED_SINCE_0_5[_name] += f" {FROM_BASE} curation.t2i.captions.max_asked curation.video.max_asked"
CHANGED_SINCE_0_5["unified, cluster"] += f" {FROM_BASE}"

# `unified` cuts web pages to its packs, and `paper-7b` takes half of its interleaved data from them.
for _name in (name for name in CASES_SINCE_0_5 if name.startswith("unified")):
    CHANGED_SINCE_0_5[_name] += "" if "curation" in CHANGED_SINCE_0_5[_name].split() else " curation.web"
CHANGED_SINCE_0_5["paper-7b"] = (
    "sources.web expected.web curation.web "
    "stages.pretrain_256.mixture stages.pretrain_512.mixture stages.pretrain_1024.mixture"
)

CORRECTED = {
    # Passes and cropping are in the file.
    "photos, off": QUALITY,
    "photos, by path": f"{QUALITY} {ON_A_CPU}",
    # A setting replaces only its own value, and leaves the rest of the fit alone.
    "photos, the same cell": f"{QUALITY} {ON_A_CPU}",
    "photos, schedule": f"{QUALITY} {ON_A_CPU}",
    "photos, language model": ON_A_CPU,
    "folder, no padding": f"{FOLDER_MODEL} levels tokenizer curation",
    "folder, preset": FOLDER_MODEL,
    "folder, the same workers": "stages.pretrain_256.packs_per_step stages.pretrain_256.threads",
    "folder, less held out": "stages.alignment.packing.held_out",
    "finetune, flowers, the same replay": "replay.share",
    # The user's settings come after a new fit.
    "photos, steps, then refitted": "stages.pretrain.steps",
    # Of many photos, only a shortlist is measured in full.
    "photos, many": "curation.t2i.main_subject.shortlist",
    # A source is enough to curate its family.
    "photos, edits": "curation.edit",
    "one-gpu, edits": "curation.edit",
    # A new home curates as section 5 of the paper says.
    "paper-7b": "sources.video expected.edit.count curation.edit.judge curation.edit.synthetic "
    "curation.subject.max_similarity "
    "curation.video.flow curation.video.motion",
}
"""The keys and sections in which a command's recipe differs from the recorded one on purpose."""

DEFAULTS_OF_FORMAT_3 = (
    "curation.subject.min_similarity",
    "curation.subject.pairs_per_picture",
    "inference",
)
"""The keys and sections that may differ in any new home."""

STORED_SIZES = re.compile(r"tokens\.views\.count|\.packing\.(max_packs|compact)")
FOLLOWS_READINGS = re.compile(rf"\.readings\.|{STORED_SIZES.pattern}")

NEW_SINCE_0_7 = {"curation.check_texts"}
NEW_SINCE_0_6 = {"inference.reduced_decoding", *NEW_SINCE_0_7}

BASE_ON_A_GPU = "curation evaluation levels model reinforcement stages tokenizer.pretrained"
CHANGED_SINCE_0_6 = {
    # A few photos get a small model, or continue the base model, on a GPU too.
    **dict.fromkeys(
        ("photos, gpu", "photos, gpu, small images", "photos, gpu, preset"), "model.sizes stages.pretrain"
    ),
    **dict.fromkeys(("unified, gpu", "unified, cluster, cuda"), BASE_ON_A_GPU),
    # The base model has the same warm-up and the same GRPO on all machines that do not limit them.
    "unified, cluster": "reinforcement.steps stages.pretrain_small.warmup_steps "
    "stages.pretrain_large.warmup_steps",
}
"""The keys and sections in which a new home differs on purpose from one of 0.6.0."""

CHANGED_SINCE_0_5 |= {name: keys for name, keys in CHANGED_SINCE_0_6.items() if name.startswith("photos")}
CHANGED_SINCE_0_5["unified, gpu"] = f"{BASE_ON_A_GPU} tokenizer.small_decoder"
CHANGED_SINCE_0_5["unified, cluster, cuda"] += " evaluation tokenizer.pretrained"

# The demo continues another model, which it teaches a new skill from less data.
TEACHING_DEMO = (
    "sources curation tokenizer tokenizer_evaluation model stages reinforcement evaluation benchmarks "
    "task_evaluation"
)
CHANGED_SINCE_0_6["demo"] = TEACHING_DEMO
CHANGED_SINCE_0_5["demo"] = CORRECTED["demo"] = f"{TEACHING_DEMO} overview tokens.batch_size"

# The demo's decoder learns from the edits too.
CHANGED_SINCE_0_7 = {"demo": "tokenizer.decoder"}
"""The keys and sections in which a new home differs on purpose from one of 0.7.0."""


@pytest.fixture
def recorded(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_images(tmp_path)
    return lambda name, release="0.4.0": read_case(release, name, tmp_path)


def restore(files, home):
    for name, text in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text)
    return home


@lru_cache(maxsize=4)
def read_values(text):
    return dict(flatten(yaml.load(text, yaml.CSafeLoader)))


def differing_keys(one, other):
    one, other = read_values(one), read_values(other)
    return sorted(key for key in one | other if one.get(key) != other.get(key))


def list_new_differences(new, released):
    """Return the keys in which a new home's recipe differs, except for sizes that now follow the data."""
    values = read_values(new)
    stages = {key.partition(".readings.")[0] for key in values if ".readings." in key}
    lengths = {f"{stage}.steps" for stage in stages if not values[f"{stage}.steps"]}
    return [
        key
        for key in differing_keys(new, released)
        if not FOLLOWS_READINGS.search(key) and key not in lengths
    ]


@pytest.mark.parametrize("name", CASES)
def test_a_command_gives_the_recorded_recipe(recorded, tmp_path, name):
    case = recorded(name)
    recipe = execute(CASES[name][-1], restore(case["before"], tmp_path / case["home"]))
    corrected = [*CORRECTED.get(name, "").split(), *["format"] * (not case["before"])]
    corrected += CHANGED_SINCE_0_5.get(name, "").split()
    if name == "photos, gpu, preset":  # In 0.4.0, the preset left out the larger model that later fits chose.
        corrected.remove("model.sizes")
    defaulted = () if case["before"] else DEFAULTS_OF_FORMAT_3
    sections = {
        next((one for one in corrected if is_within(key, one)), key)
        for key in (differing_keys if case["before"] else list_new_differences)(recipe, case["recipe"])
        if not any(is_within(key, one) for one in defaulted)
    }
    assert read_values(recipe).get("inference.precision", "auto") == "auto"
    # In a new home, `folder`, `photos` and `paper-7b` also reject mirrored, cropped and framed copies.
    new = {"curation.t2i.altered_copies", *NEW_SINCE_0_7}
    assert sections - (set() if case["before"] else new) == set(corrected)


@pytest.mark.parametrize("name", CASES)
def test_a_home_that_is_run_again_as_before_keeps_its_recipe(recorded, tmp_path, name):
    case = recorded(name)
    home = restore(case["after"], tmp_path / case["home"])
    plain = Command(None, ())
    for command in (plain, CASES[name][-1], CASES[name][-1], Command(None, ("seed=0",)), plain):
        assert differing_keys(execute(command, home), case["recipe"]) == []
    assert (home / "recipes/current.yaml").read_text() == case["after"]["recipes/current.yaml"]


@pytest.mark.parametrize("name", CASES | CASES_SINCE_0_5)
def test_a_home_with_stored_layers_keeps_its_recipe(recorded, tmp_path, name):
    case, (*_, last) = recorded(name, "0.5.0"), (CASES | CASES_SINCE_0_5)[name]
    home = restore(case["after"], tmp_path / case["home"])
    # Until 0.5.0, no fit depended on the number of GPUs, or on those of a cluster.
    has_gpus = last.gpu or CLUSTER in last.settings or not last.fit
    for command in (Command(None, ()), last, replace(last, gpu=8 if has_gpus else 0)):
        assert differing_keys(execute(command, home), case["recipe"]) == []


@pytest.mark.parametrize("name", [name for name, one in (CASES | CASES_SINCE_0_5).items() if len(one) == 1])
def test_a_new_home_differs_from_one_of_0_5_only_on_purpose(recorded, tmp_path, name):
    case, (command,) = recorded(name, "0.5.0"), (CASES | CASES_SINCE_0_5)[name]
    changed_keys = list_new_differences(execute(command, tmp_path / case["home"]), case["recipe"])
    changed_keys = set(changed_keys) - NEW_SINCE_0_6
    expected = CHANGED_SINCE_0_5.get(name, "").split()
    assert {next((one for one in expected if is_within(key, one)), key) for key in changed_keys} == set(
        expected
    )


@pytest.mark.parametrize("name", CASES | CASES_SINCE_0_5)
def test_a_command_gives_the_recipe_of_0_6_the_first_time_and_again(recorded, tmp_path, name):
    case, (*_, last) = recorded(name, "0.6.0"), (CASES | CASES_SINCE_0_5)[name]
    for state in ("before", "after"):
        home = restore(case[state], tmp_path / case["home"])
        compare = differing_keys if case[state] else list_new_differences
        changed_keys = set(compare(execute(last, home), case["recipe"]))
        expected = [] if case[state] else CHANGED_SINCE_0_6.get(name, "").split()
        sections = {next((one for one in expected if is_within(key, one)), key) for key in changed_keys}
        assert sections - (set() if case[state] else NEW_SINCE_0_6) == set(expected)
        shutil.rmtree(home)


@pytest.mark.parametrize("name", CASES | CASES_SINCE_0_5)
def test_a_command_gives_the_recipe_of_0_7_the_first_time_and_again(recorded, tmp_path, name):
    case, (*_, last) = recorded(name, "0.7.0"), (CASES | CASES_SINCE_0_5)[name]
    for state in ("before", "after"):
        home = restore(case[state], tmp_path / case["home"])
        changed_keys = differing_keys(execute(last, home), case["recipe"])
        # A new home stores only the views and packs that its stages read.
        new = {key for key in changed_keys if STORED_SIZES.search(key)} | NEW_SINCE_0_7
        changed_keys = [key for key in changed_keys if case[state] or key not in new]
        expected = [] if case[state] else CHANGED_SINCE_0_7.get(name, "").split()
        sections = {next((one for one in expected if is_within(key, one)), key) for key in changed_keys}
        assert sections == set(expected)
        shutil.rmtree(home)


@pytest.mark.parametrize(
    ("name", "key"),
    [
        ("finetune", "stages.finetune.workers"),
        ("folder, gpu", "tokenizer.workers"),
        ("photos, cluster", "stages.pretrain.workers"),
    ],
)
def test_an_earlier_home_keeps_its_recipe_on_eight_gpus(recorded, tmp_path, name, key):
    case, (command,) = recorded(name), CASES[name]
    home = restore(case["after"], tmp_path / case["home"])
    assert differing_keys(execute(replace(command, gpu=8), home), case["recipe"]) == []
    assert key in differing_keys(execute(replace(command, gpu=8), tmp_path / "new"), case["recipe"])


@pytest.mark.parametrize("name", EARLIER_RECIPES)
def test_a_home_gets_each_shipped_recipe_with_the_recorded_fingerprints(tmp_path, name):
    """Before a shipped recipe changes, its file must be copied to `pipelines/recipes/format-2/`."""
    (tmp_path / "then.yaml").write_text(read_earlier_recipe(SHIPPED, name, None).text)
    replace_current(str(tmp_path), read_recipe(str(tmp_path / "then.yaml")))
    recipe = draft(str(tmp_path), name).recipe
    assert (recipe.format, changed(recipe, RECORDED["0.4.0"][name])) == (2, [])


def test_every_recipe_of_the_release_is_listed():
    assert sorted(EARLIER_RECIPES) == sorted(RECORDED["0.4.0"])


def test_an_earlier_home_gets_the_corrections_for_settings_that_it_has_not_run(recorded, tmp_path):
    case = recorded("photos")
    home = restore(case["after"], tmp_path / case["home"])
    for recipe, source in ((None, ()), ("photos", ("sources.t2i.uri=few",))):
        same = execute(Command(recipe, (*source, "levels.photo.cell=8")), home)
        assert differing_keys(same, case["recipe"]) == []
    mixed = ("sources.edit.uri=edits", "stages.pretrain.mixture={t2i: 1, edit: 1}")
    assert yaml.safe_load(execute(Command(None, mixed), home))["curation"]["edit"]


def test_an_earlier_home_can_take_back_a_setting(recorded, tmp_path):
    case = recorded("photos, steps")
    home = str(restore(case["after"], tmp_path / case["home"]))
    (steps,) = nextscale.Project(home=home).recipe("stages.pretrain.steps")
    assert (steps["value"], steps["origin"]) == (77, "an earlier run")
    (steps,) = nextscale.Project(home=home, unset=["stages.pretrain.steps"]).recipe("stages.pretrain.steps")
    assert (steps["value"], steps["layer"]) == (1400, "fit")


def test_a_damaged_fit_is_not_replaced_by_another_choice(recorded, tmp_path):
    home = restore(recorded("folder")["after"] | {"recipes/fit.json": "{"}, tmp_path / "home")
    with pytest.raises(UserError, match=r"fit\.json: the file is damaged"):
        execute(CASES["folder"][0], home)


@pytest.mark.parametrize("name", ["folder, preset", "folder, language model", "photos, language model"])
def test_a_command_that_left_out_parts_of_the_fit_still_does_with_more_options(recorded, tmp_path, name):
    case, (command,) = recorded(name), CASES[name]
    home = restore(case["after"], tmp_path / case["home"])
    for _ in range(2):
        assert differing_keys(execute(replace(command, fit="auto"), home), case["recipe"]) == []
    more = replace(command, settings=(*command.settings, "seed=1"))
    assert differing_keys(execute(more, home), case["recipe"]) == ["seed"]
