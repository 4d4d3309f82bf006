"""Variants and seeds of a recipe: what they share, what is refused, and their comparison."""

import json
import re
import shutil
from pathlib import Path

import pytest
from scipy.stats import ttest_rel
from tests.unfitted import begin, draft

import nextscale
from nextscale import UserError
from nextscale.assets.graph import job_assets
from nextscale.infra.plugins.trust import is_trusted
from nextscale.pipelines.cli.plan import plan
from nextscale.pipelines.cli.run import run as run_command
from nextscale.pipelines.cli.status import status
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.compared_metrics import Metric, SeedValues
from nextscale.pipelines.workspace.recipes.variants import differences, own_assets, runs_of

TINY = (Path(__file__).parents[1] / "cli/tiny.yaml").read_text()
ROOT = Path(__file__).parents[3]


def write(folder, more):
    folder.mkdir(exist_ok=True)
    (folder / "recipe.yaml").write_text(TINY + more)
    return str(folder / "recipe.yaml")


def runs(folder, more):
    workspace = draft(str(folder / "home"), write(folder, more))
    return {run.title: run.recipe for run in runs_of(workspace.recipe, workspace.home)}


def changed(one, other):
    """The assets whose own settings differ."""
    before = {asset.key: asset.code_version(one) for asset in job_assets(one)}
    return {asset.key for asset in job_assets(other) if asset.code_version(other) != before.get(asset.key)}


def test_runs_differ_only_in_what_their_seed_and_settings_affect(tmp_path):
    (plain,) = runs(tmp_path, "").values()
    found = runs(tmp_path, "seeds: [0, 7]\nvariants:\n  slow: {stages.pretrain_256.learning_rate: 1e-4}\n")
    assert list(found) == ["baseline, seed 0", "slow, seed 0", "baseline, seed 7", "slow, seed 7"]
    assert not changed(plain, found["baseline, seed 0"])
    assert changed(plain, found["slow, seed 0"]) == {"training/pretrain_256"}
    assert changed(plain, found["baseline, seed 7"]) == {"training/alignment", "training/pretrain_256"}
    assert differences(plain, found["slow, seed 0"].model_copy(update={"seeds": []})) == {
        "stages.pretrain_256.learning_rate": (3e-3, 1e-4)
    }


def test_a_run_owns_what_it_changes_and_all_after_it(tmp_path):
    more = """seeds: [0, 7]\nvariants:
      slow: {stages.pretrain_256.learning_rate: 1e-4}
      both: {stages.pretrain_256.learning_rate: 1e-4, evaluation.samples_per_prompt: 2}
      more: {sources.t2i.count: 90}
    """
    workspace = draft(str(tmp_path / "home"), write(tmp_path, more), ["metrics=null", "data_cards=false"])
    baseline, slow, both, more, seed, *_ = own_assets(runs_of(workspace.recipe, workspace.home))
    assert baseline == more == {asset.key for asset in job_assets(workspace.recipe)}
    assert both == {"evaluation/pretrain_256/fixed_prompts"}
    assert slow == both | {"training/pretrain_256"}
    assert seed == slow | {"training/alignment"}


@pytest.mark.parametrize(
    ("more", "line", "message"),
    [
        ("variants:\n  a: {}", 2, "variants.a: does not differ from the baseline"),
        ("variants:\n  a: null", 2, "does not differ"),
        ("variants:\n  a: {model.preset: tiny}", 2, "variants.a: has the same outputs as the baseline"),
        ("variants:\n  a: {model.separate_heads: false}", 2, "same outputs as the baseline"),
        ("variants:\n  a: {stages.alignment.checkpoint_every: 3}", 2, "same outputs as the baseline"),
        (
            "variants:\n  a: {seed: 1}\n  b: {seed: 1, model.read_again: no}",
            3,
            "b: has the same outputs as a",
        ),
        ("variants:\n  a: {seed: 1}\n  a: {seed: 2}", 3, "key 'a' appears twice"),
        ("variants:\n  a: {model.seperate_heads: true}", 2, "Did you mean 'separate_heads'"),
        ("variants:\n  a: {stages.alignment.steps: many}", 2, "variants.a: stages.alignment.steps: Input"),
        (
            "variants:\n  a: {stages.alignment.mixture: {text: 1}}",
            2,
            "variants.a: stages.alignment mixes text",
        ),
        ("variants:\n  a: {model.preset.size: 1}", 2, "is not a group of settings"),
        ("variants:\n  a: {seeds: [1]}", 2, "'seeds' applies to all variants"),
        ("variants:\n  a: [seed=1]", 2, "expected settings by their dotted keys"),
        ("variants:\n  baseline: {seed: 1}", 1, "the name of the recipe itself"),
        ("variants:\n  ../a: {seed: 1}", 1, "not a valid name"),
        ("seeds: [1, 2, 1]", 1, "seeds: 1 appears twice"),
    ],
)
def test_a_bad_variant_is_one_line_before_anything_is_stored(tmp_path, more, line, message):
    with pytest.raises(UserError, match=re.escape(message)) as error:
        nextscale.Project(write(tmp_path, more), tmp_path / "home")
    assert error.value.where == f"{tmp_path}/recipe.yaml:{TINY.count(chr(10)) + line}"
    assert not (tmp_path / "home").exists()


def test_paths_and_plugins_of_a_variant_are_found_from_anywhere_and_after_a_move(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "old/images").mkdir(parents=True)
    (tmp_path / "old/mine.py").write_text("def blue(images):\n    return [0.0] * len(images)\n")
    more = """variants:
      own:
        sources.t2i: {kind: folder, uri: ./old/images}
        curation.t2i.scores.blue: {target: "mine.py:blue", min: 0}
    """
    monkeypatch.chdir(tmp_path)
    begin("old/home", write(tmp_path / "old", more))
    shutil.move(tmp_path / "old", tmp_path / "new")
    monkeypatch.chdir("/")
    workspace = resume(str(tmp_path / "new/home"))
    _, own = (run.recipe for run in runs_of(workspace.recipe, workspace.home))
    assert own.sources.t2i.uri == str(tmp_path / "new/images")
    assert own.curation.t2i.scores["blue"].code.folder == str(tmp_path / "new")
    assert is_trusted(own.curation.t2i.scores["blue"])


def test_differences_are_those_of_a_paired_t_test():
    baseline, near, far = [1.0, 2.0, 4.0], [1.5, 1.9, 4.6], [1.5, 2.55, 4.45]
    values = {"baseline": baseline, "near": near, "far": far, "begun": far[:1]}
    samples = {name: SeedValues(dict(enumerate(one)), len(one) == 1) for name, one in values.items()}
    metric = Metric("training/a", "loss", samples)
    for name in ("near", "far"):
        expected = ttest_rel(values[name], baseline)
        assert metric.difference(name).interval == pytest.approx(expected.confidence_interval())
        assert metric.difference_cell(name).endswith("*") == (expected.pvalue < 0.05) == (name == "far")
    assert metric.cell("baseline", 3) == "2.333 ± 1.528"
    assert (metric.cell("begun", 3), metric.difference_cell("begun")) == ("1.500 (n=1)", "+0.500")


@pytest.mark.chaos
def test_one_command_runs_all_variants_and_a_failure_holds_up_no_other(tmp_path, ray_session, capsys):
    from tests.pipelines.pages.test_pages import visit

    more = """seeds: [0, 1]\nvariants:
      wild: {stages.alignment.learning_rate: 1e30}
      two_steps: {stages.alignment.trainable: connector, stages.pretrain_256.trainable: head}
    """
    home, recipe = tmp_path / "home", write(tmp_path, more)
    small = ["tokenizer={pretrained: builtin}", "levels.tiny.cell=8", "evaluation.prompts=2"]
    small += ["stages.pretrain_256.steps=4", "tokenizer_evaluation.pictures=2"]
    with pytest.raises(UserError, match="2 of 6 runs failed; wild, seed 0: the gradient"):
        nextscale.Project(recipe, home, small).run()
    project = nextscale.Project(home=home)
    found = project.compare()
    finished = {name: one["finished"] for name, one in found["variants"].items()}
    assert finished == {"baseline": [0, 1], "wild": [], "two_steps": [0, 1]}
    assert {one.state for one in project.status()} == {"fresh"}
    assert [
        len(list((home / area).iterdir())) for area in ("packs/pretrain_256", "checkpoints/pretrain_256")
    ] == [1, 4]
    loss = found["metrics"]["training/pretrain_256"]["image loss"]
    assert loss["baseline"]["deviation"] > 0
    assert loss["two_steps"]["difference"]["mean"] == pytest.approx(
        loss["two_steps"]["mean"] - loss["baseline"]["mean"]
    )
    assert found["metrics"]["evaluation/tokenizer"]["PSNR at level tiny"]["baseline"]["deviation"] is None
    json.dumps(found, allow_nan=False)
    with visit(home) as visitor:
        page = visitor.read("/variants")
        assert "stages.alignment.trainable: connector, instead of new" in page
        assert "Some runs are not finished" in page
        lines = json.loads(re.findall(r"data-lines='(.*?)'", page)[0])
        assert lines[0]["label"] == "baseline, seed 0"
        assert visitor.get(lines[0]["url"]).json()["values"][1]
        assert visitor.get("/variants/curve?asset=training/alignment&name=loss").content.startswith(
            b"\x89PNG"
        )
        assert visitor.get("/variants/curve", params={"asset": "a", "name": "b"}).status_code == 404

    assert "to compare the finished runs: nextscale compare --home" in capsys.readouterr().err
    status(str(home), as_json=True)
    counted = json.loads(capsys.readouterr().out)["runs"]
    assert [one["finished"] == one["assets"] for one in counted] == [True, False, True] * 2
    plan(home=str(home), as_json=True)
    planned = json.loads(capsys.readouterr().out)
    assert planned["runs"][0]["seconds"] == planned["total"]["seconds"]
    assert all(0 < one["seconds"] < planned["total"]["seconds"] for one in planned["runs"][1:])
    run_command(settings=["variants={}", "seeds=[0, 2]"], home=str(home))
    summary = capsys.readouterr().out
    assert "more computed for other variants and seeds" in summary
    assert re.search(r"\nbaseline +[\d.]+ ± ", summary)
    assert "nextscale compare --home" in summary

    again = nextscale.Project(recipe, home, [*small, "variants={}"]).run()
    assert all(one.reused for one in again.outputs)
    assert not again.made_by_others
