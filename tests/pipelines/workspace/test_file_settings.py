"""A value in the user's file or in `--set` is the value that runs, whatever the included fit says."""

import random
from contextlib import suppress
from dataclasses import replace

import pytest
import yaml
from PIL import Image
from tests.releases.resolved_recipes import Command, machine

from nextscale.infra.config.yaml_model import _set
from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.infra.plugins.trust import is_trusted
from nextscale.jobs.recipe.includes import SHIPPED, list_shipped_files, parse_recipe
from nextscale.jobs.recipe.merge import get_value
from nextscale.pipelines.cli.arguments.options import apply_folder
from nextscale.pipelines.project import project_from_environment
from nextscale.pipelines.workspace.recipes.drafting import start_draft
from nextscale.pipelines.workspace.recipes.fit import build_workspace, draft_with_fit, resolve_draft
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes, to_json
from nextscale.pipelines.workspace.recipes.recipe_report import explain_recipe

ALTERNATIVES = (
    {"cpu", "cuda"},
    {"adamw", "muon", "sharded_muon"},
    {"all", "new"},
    {"residual", "accumulated"},
    {"Qwen/Qwen2.5-0.5B-Instruct", "Qwen/Qwen2.5-1.5B-Instruct", "HuggingFaceTB/SmolLM2-135M-Instruct"},
    {"HuggingFaceTB/SmolVLM-256M-Instruct", "HuggingFaceTB/SmolVLM-500M-Instruct"},
)
NAMES = {name: group - {name} for group in ALTERNATIVES for name in group}
SOURCE = "sources.t2i={kind: folder, uri: images}"
OWN = "model: {pretrained: we/llama}\nstages: {sft: {readings: {max_steps: 77}}}\n"
SHORT = "name: mine\nmodel: {pretrained: builtin}\nstages: {finetune: {steps: 2}}"
ALL_SECTIONS = f"{{nextflow: {list(parse_recipe((SHIPPED / 'nextflow.yaml').read_text(), 'nextflow'))}}}"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "images").mkdir()
    Image.new("RGB", (400, 400)).save(tmp_path / "images/0.png")
    return tmp_path


def resolve(recipe, *settings, gpus=0, home="home"):
    with machine(Command(None, (), gpu=gpus)):
        return draft_with_fit(home, recipe, [SOURCE, *settings])


def try_to_resolve(*arguments, gpus):
    with suppress(UserError):
        return resolve(*arguments, gpus=gpus).recipe
    return None


def write(folder, text):
    (folder / "mine.yaml").write_text(text)
    return "mine.yaml"


def change(value, rng):
    """Return another value of the same type, or None for a type whose values cannot be made up."""
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return 2 * value or 1
    if isinstance(value, float):
        return value / 2 or 0.25
    return rng.choice(sorted(NAMES[value])) if isinstance(value, str) and value in NAMES else None


def choose_changes(name, gpus, rng):
    """Return new values for three keys of a recipe, preferring those that its fit or its base model sets."""
    with machine(Command(None, (), gpu=gpus)):
        values = explain_recipe("home", name, [SOURCE]).values
    new = {one.key: change(one.value, rng) for one in values if not one.key.startswith(("sources", "format"))}
    keys = [key for key, value in new.items() if value is not None]
    fitted = [one.key for one in values if one.key in keys and one.layer in ("fit", "base model")]
    return {key: new[key] for key in [*rng.sample(fitted, min(2, len(fitted))), rng.choice(keys)]}


@pytest.mark.integration
@pytest.mark.parametrize("gpus", [0, 1, 8])
@pytest.mark.parametrize("name", list_shipped_files())
def test_what_the_user_writes_runs_or_is_refused(folder, name, gpus):
    rng, accepted = random.Random(f"{name} {gpus}"), 0
    for _ in range(6):
        changes, written = choose_changes(name, gpus, rng), {"include": name}
        for key, value in changes.items():
            _set(written, key, value)
        file, settings = write(folder, yaml.safe_dump(written)), [f"{k}={v}" for k, v in changes.items()]
        found = [try_to_resolve(name, *settings, gpus=gpus), try_to_resolve(file, gpus=gpus)]
        for recipe in filter(None, found):
            accepted += 1
            assert {key: get_value(to_json(recipe), key) for key in changes} == changes
        if not any(".mixture." in key for key in changes):  # A file's new mixture gets no other families.
            assert list_changes(*found) == {} if all(found) else not any(found), changes
    assert accepted


@pytest.mark.parametrize("gpus", [0, 8])
@pytest.mark.parametrize("include", ["nextflow", ALL_SECTIONS], ids=["whole", "sections"])
def test_the_file_wins_over_the_included_fit_and_a_setting_over_the_file(folder, include, gpus):
    file = write(folder, f"include: {include}\n{OWN}")
    recipe, plain = resolve(file, gpus=gpus).recipe, resolve("nextflow", gpus=gpus).recipe
    assert (recipe.model.pretrained, recipe.model.text_tokenizer) == ("we/llama", "we/llama")
    assert recipe.stages["sft"].readings.max_steps == 77
    assert recipe.stages["pretrain_large"] == plain.stages["pretrain_large"], "the fit still applies"
    assert resolve(file, "stages.sft.readings.max_steps=88").recipe.stages["sft"].readings.max_steps == 88


def test_a_rule_of_the_file_itself_stays_above_the_file(folder):
    rule = "fit: {rules: {mine: {values: {stages.sft.readings.max_steps: 55}}}}"
    file = write(folder, f"include: {ALL_SECTIONS}\n{OWN}{rule}")
    assert resolve(file).recipe.stages["sft"].readings.max_steps == 55


def test_sections_merge_with_the_fit_but_a_new_mapping_or_another_kind_does_not(folder):
    own = "tokens: {prefetch: 7}\nvlm: {kind: source}\nstages: {sft: {mixture: {understanding: 1}}}\n"
    recipe = resolve(write(folder, f"include: nextflow\n{own}inference: {{batch_size: 2}}"), gpus=1).recipe
    assert (recipe.tokens.prefetch, recipe.tokens.device) == (7, "cuda")
    assert (recipe.vlm.kind, recipe.stages["sft"].mixture) == ("source", {"understanding": 1})


def test_the_file_decides_between_the_recipes_of_unified(folder):
    assert resolve(write(folder, "include: unified\nseed: 3")).recipe.model.pretrained == "unified-base"
    assert resolve(write(folder, "include: unified\nmodel: {pretrained: null}")).recipe.model.preset == "tiny"


def test_values_and_errors_name_the_line_of_the_file_also_in_later_commands(folder):
    workspace = resolve(write(folder, f"include: nextflow\n{OWN}"))
    workspace.keep_recipe()
    (folder / "mine.yaml").unlink()
    (value,) = explain_recipe("home", None, ["seed=1"], key="stages.sft.readings.max_steps").values
    assert (value.value, value.origin) == (77, "mine.yaml:3")
    with pytest.raises(UserError, match="Did you mean 'max_steps'") as refusal:
        resolve(write(folder, "include: nextflow\n\nstages: {sft: {readings: {max_step: 7}}}"))
    assert refusal.value.where == "mine.yaml:3"


def test_a_plugin_beside_the_file_is_found_and_trusted(folder):
    (folder / "project").mkdir()
    (folder / "project/mine.py").write_text("def score(images):\n    return [1] * len(images)\n")
    score = "curation: {t2i: {scores: {mine: {target: 'mine.py:score'}}}}"
    plugin = resolve(f"project/{write(folder / 'project', f'include: photos\n{score}')}").recipe
    assert plugin.curation.t2i.scores["mine"].code.folder == str(folder / "project")
    assert is_trusted(plugin.curation.t2i.scores["mine"])


def test_dagster_loads_such_a_file(folder, monkeypatch):
    file = write(folder, "include: unified\nsources: {t2i: {uri: images}}\nseed: 5")
    monkeypatch.setenv("NEXTSCALE_RECIPE", file)
    monkeypatch.setenv("NEXTSCALE_HOME", "home")
    assert project_from_environment().recipe.seed == 5


def test_a_home_in_which_the_fit_has_won_keeps_its_value_and_says_so(folder):
    file = write(folder, f"include: {ALL_SECTIONS}\nstages: {{sft: {{readings: {{max_steps: 77}}}}}}")
    with machine(Command(None, ())):
        started = start_draft("home", file, [SOURCE])
        before = build_workspace(resolve_draft(replace(started, given=started.given[-1:])))
    before.keep_recipe()
    assert before.recipe.stages["sft"].readings.max_steps == 30
    with pytest.warns(Notice, match="keeps .*max_steps=30.*--set stages.sft.readings.max_steps=77"):
        assert resolve(file).recipe == before.recipe
    write(folder, (folder / file).read_text() + "\nseed: 0")
    assert resolve(file).recipe.stages["sft"].readings.max_steps == 77


def test_an_edited_value_of_a_copy_outranks_the_copied_rules_but_not_an_edited_rule(folder):
    text, original = (SHIPPED / "photos.yaml").read_text(), resolve("photos").recipe
    fitted = original.stages["pretrain"].readings.max_steps
    assert resolve(write(folder, text)).recipe == original
    edited = text.replace("max_steps: 100000", "max_steps: 20000")
    assert resolve(write(folder, edited)).recipe.stages["pretrain"].readings.max_steps == 20000 != fitted
    both = edited.replace(f"max_steps: {fitted}", "max_steps: 3333")
    assert resolve(write(folder, both)).recipe.stages["pretrain"].readings.max_steps == 3333


def test_only_a_written_null_switches_a_section_off(folder):
    with pytest.raises(UserError, match=r"mine\.yaml:3: 'redact' has no value"):
        resolve(write(folder, "include: folder\ncuration:\n  redact:\n#    regions: [DE]\n"))
    with pytest.raises(UserError, match=r"curation\.redact has no value"):
        resolve("folder", "curation.redact=")
    assert resolve(write(folder, "include: folder\ncuration: {redact: null}")).recipe.curation.redact is None


def test_own_topics_come_before_included_ones(folder):
    own = "curation: {t2i: {topics: {taxonomy: {kites: [kite], pets: [cat]}}}}"
    settings = [f"curation.t2i.topics.taxonomy.{one}" for one in ("kites=[kite]", "pets=[cat]")]
    expected = ["kites", "pets", *resolve("folder").recipe.curation.t2i.topics.taxonomy]
    whole = resolve(write(folder, f"include: folder\n{own}"))
    section = resolve(write(folder, f"{SHORT}\ninclude: {{folder: [curation]}}\n{own}"))
    for workspace in (whole, section, resolve("folder", *settings)):
        assert list(workspace.recipe.curation.t2i.topics.taxonomy) == expected
    whole.keep_recipe()
    assert list(resolve(None, "seed=1").recipe.curation.t2i.topics.taxonomy) == expected


@pytest.mark.parametrize("head", ["include: folder", SHORT], ids=["included", "own"])
def test_a_plain_run_applies_the_edits_of_the_file_and_keeps_other_settings(folder, head):
    def run_plainly(home="home"):
        workspace = draft_with_fit(home, None, follows_file=True)
        workspace.keep_recipe()
        recipe, filters = workspace.recipe, workspace.recipe.curation.t2i.filters
        return recipe.seed, filters.min_side, filters.min_sharpness, recipe.sources.t2i.shard_records

    file = write(folder, f"{head}\nseed: 3\ncuration: {{t2i: {{filters: {{min_side: 100}}}}}}")
    settings = "curation.t2i.filters={min_side: 50, min_sharpness: 7}", "sources.t2i.shard_records=5"
    resolve(file, *settings).keep_recipe()
    assert run_plainly() == (3, 50, 7, 5)
    write(folder, f"{head}\ncuration: {{t2i: {{filters: {{min_side: 90}}}}}}")
    assert run_plainly() == run_plainly() == (0, 90, 7, 5)
    draft_with_fit("home", None, ["curation.t2i.filters.min_side=60"]).keep_recipe()
    assert run_plainly() == (0, 60, 7, 5)
    (folder / file).unlink()
    assert run_plainly() == (0, 60, 7, 5)


def test_an_edit_that_nobody_has_named_makes_no_plugin_trusted(folder, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(folder / "state"))
    (folder / "later.py").write_text("def score(images):\n    return [2] * len(images)\n")
    resolve(write(folder, SHORT)).keep_recipe()
    write(folder, SHORT + "\ncuration: {t2i: {scores: {mine: {target: 'later.py:score'}}}}")
    assert not is_trusted(draft_with_fit("home", None, follows_file=True).recipe.curation.t2i.scores["mine"])
    assert is_trusted(resolve("mine.yaml").recipe.curation.t2i.scores["mine"])


def test_a_folder_is_the_origin_of_its_sources():
    values = explain_recipe("home", *apply_folder("images", None, None, "home", ["seed=3"])).values
    assert [one.key for one in values if one.origin == "--set"] == ["seed"]
    assert next(one.origin for one in values if one.key == "sources.t2i.uri") == "the folder images"
