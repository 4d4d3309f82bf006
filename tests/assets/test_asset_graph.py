"""The graph of a recipe with all families: assets, what they are made from, groups, partitions and checks."""

from __future__ import annotations

import json
from pathlib import Path

import dagster as dg
import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.execution.build import build_assets
from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import drop_level, partition_keys, upstream_partitions
from nextscale.assets.selection import select
from nextscale.assets.tokenize import tokenizer
from nextscale.infra.errors import UserError
from nextscale.jobs.tokenize.semantic.settings import SemanticEncoder
from nextscale.jobs.train.settings import TrainSettings
from nextscale.pipelines.definitions import build_definitions
from nextscale.pipelines.project import load_recipe

SNAPSHOT = Path(__file__).with_name("all_families_graph.json")


def describe_graph(project: Project) -> dict[str, dict[str, object]]:
    """Every asset's spec as plain values."""
    found: dict[str, dict[str, object]] = {}
    for definition in build_assets(project):
        specs = [definition] if isinstance(definition, dg.AssetSpec) else list(definition.specs)
        checks = [] if isinstance(definition, dg.AssetSpec) else list(definition.check_specs)
        for spec in specs:
            found[spec.key.to_user_string()] = {
                "group": spec.group_name,
                "inputs": sorted(dep.asset_key.to_user_string() for dep in spec.deps),
                "partitions": _partitions(spec.partitions_def),
                "checks": sorted(check.name for check in checks if check.blocking),
                "job": spec.metadata.get("job"),
            }
    return found


def _partitions(definition: dg.PartitionsDefinition | None) -> object:
    if isinstance(definition, dg.MultiPartitionsDefinition):
        return {d.name: _partitions(d.partitions_def) for d in definition.partitions_defs}
    if isinstance(definition, dg.DynamicPartitionsDefinition):
        return definition.name
    return definition.get_partition_keys() if definition else None


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(load_recipe(ALL_FAMILIES), str(tmp_path))


def test_the_graph_is_the_one_on_record(project: Project) -> None:
    """After a wanted change: replace the record with what the failure shows."""
    assert describe_graph(project) == json.loads(SNAPSHOT.read_text())


@pytest.mark.integration
def test_dagster_accepts_the_definitions(project: Project) -> None:
    definitions = build_definitions(lambda: project)
    dg.Definitions.validate_loadable(definitions)
    names = {job.name for job in definitions.resolve_all_job_defs()}
    assert {"curate_t2i", "train_tokenizer", "extract_t2i", "extract_text", "train_alignment"} <= names


def test_every_job_asset_has_a_blocking_check(project: Project) -> None:
    assert all(asset.checks for asset in job_assets(project.recipe))


def test_a_tokenizer_can_train_on_several_levels() -> None:
    both = ["levels.larger={schedule: [1, 2, 4, 8, 16], cell: 8}", "tokenizer.level=[demo, larger]"]
    recipe = load_recipe(ALL_FAMILIES, both)
    settings = {asset.key: asset.settings(recipe, None) for asset in tokenizer.assets(recipe)}
    levels = {name: recipe.levels[name] for name in ("demo", "larger")}
    assert settings["tokenizer/joint"].levels == list(levels.values())
    assert settings["evaluation/tokenizer"].levels == levels
    with pytest.raises(UserError, match="not a multiple of 4"):
        load_recipe(ALL_FAMILIES, [*both, "tokenizer.batch_size=2"])
    with pytest.raises(UserError, match="names level 'smaller'"):
        load_recipe(ALL_FAMILIES, [*both, "tokenizer.level=[demo, smaller]"])


def test_inputs_come_first(project: Project) -> None:
    seen = {f"raw/{family}" for family in project.recipe.sources.given()}
    for asset in job_assets(project.recipe):
        assert set(asset.inputs) <= seen
        seen.add(asset.key)


def test_stages_are_the_recipes(project: Project) -> None:
    stage = project.recipe.stages["pretrain_256"]
    stages = {"first": stage, "second": stage}
    unscored = {"benchmarks": {}, "overview": False, "task_evaluation": None}
    recipe = project.recipe.model_copy(update={"stages": stages, **unscored})
    recipe = recipe.model_copy(update={"evaluation": recipe.evaluation.model_copy(update={"stages": []})})
    graph = {asset.key: asset for asset in job_assets(recipe)}
    assert graph["training/second"].inputs == ("packs/second", "tokenizer/joint", "training/first")
    assert graph["training/first"].inputs == ("packs/first", "tokenizer/joint")
    assert [key for key in graph if key.startswith("evaluation/")] == ["evaluation/tokenizer"]


def test_partition_keys() -> None:
    drops = ["a", "b"]
    assert partition_keys("none", [], drops) == [None]
    assert partition_keys("drop", [], drops) == ["a", "b"]
    assert partition_keys("level", ["x", "y"], drops) == ["x", "y"]
    assert partition_keys("drop_level", ["x", "y"], drops) == ["a|x", "b|x", "a|y", "b|y"]


def test_what_a_partition_is_made_from() -> None:
    drops = ["a", "b"]
    assert upstream_partitions("drop", "a", "drop", drops, None) == ["a"]
    assert upstream_partitions("none", None, "drop", drops, None) == ["a", "b"]
    assert upstream_partitions("drop_level", drop_level("b", "x"), "drop", drops, None) == ["b"]
    assert upstream_partitions("drop_level", drop_level("b", "x"), "none", drops, None) == [None]
    assert upstream_partitions("none", None, "drop_level", drops, "x") == ["a|x", "b|x"]
    assert upstream_partitions("none", None, "level", drops, "x") == ["x"]
    assert upstream_partitions("level", "x", "none", drops, None) == [None]


def test_tokens_are_cut_as_what_they_are_made_from(project: Project) -> None:
    graph = {asset.key: asset for asset in job_assets(project.recipe)}
    cut = {key: (a.partitioning, a.family, a.levels) for key, a in graph.items() if a.group == "tokens"}
    assert cut == {
        "tokens/t2i": ("drop_level", "t2i", ("small", "demo")),
        "tokens/understanding": ("drop_level", "t2i", ("demo",)),
        "tokens/edit": ("level", "edit", ("demo",)),
        "tokens/subject": ("drop_level", "subject", ("demo",)),
        "tokens/video": ("drop_level", "video", ("demo",)),
        "tokens/thinking": ("drop_level", "t2i", ("demo",)),
        "tokens/text": ("none", "text", ()),
    }
    assert graph["tokens/text"].inputs == ("text/mixed",)
    assert graph["packs/alignment"].inputs == ("tokens/t2i", "tokenizer/joint", "t2i/scored")


def test_a_family_is_extracted_at_the_levels_that_mix_it(project: Project) -> None:
    first, second = (project.recipe.stages[name] for name in ("alignment", "pretrain_256"))
    stages = {
        "first": first.model_copy(update={"mixture": {"t2i": 1.0}}),
        "second": second.model_copy(
            update={"mixture": {"t2i": 0.5, "edit": 0.5, "text": 0.0}, "level": "fine"}
        ),
    }
    levels = dict.fromkeys(("small", "fine"), project.recipe.levels["demo"])
    unscored = {"benchmarks": {}, "task_evaluation": None}
    recipe = project.recipe.model_copy(update={"stages": stages, "levels": levels, **unscored})
    tokens = {a.key: a.levels for a in job_assets(recipe) if a.group == "tokens"}
    assert tokens == {"tokens/t2i": ("small", "fine"), "tokens/edit": ("fine",)}


def test_a_mixture_of_what_there_is_not_is_refused() -> None:
    with pytest.raises(UserError, match=r"stages\.alignment mixes video, but the sources provide"):
        load_recipe(ALL_FAMILIES, ["sources.video=null", "stages.alignment.mixture={t2i: 1, video: 1}"])
    with pytest.raises(UserError, match="nothing has a weight above 0"):
        load_recipe(ALL_FAMILIES, ["stages.alignment.mixture={t2i: 0}"])


STAGE = "stages.pretrain_256"


@pytest.mark.parametrize(
    ("mixture", "select", "problem"),
    [
        ("{best: 1}", "{}", "mixture names 'best', which is neither a family nor in `select`"),
        ("{t2i: 1}", "{best: {family: t2i}}", "select names 'best', which has no weight in `mixture`"),
        ("{best: 1}", "{best: {min_aesthetic: 6}}", r"select\.best needs a family"),
        ("{t2i: 1}", "{t2i: {topics: [cats]}}", r"select\.t2i\.topics names 'cats'; topics are circles"),
        ("{edit: 1}", "{edit: {topics: [stars]}}", "only images with captions have topics and scores"),
        ("{t2i: 1}", "{t2i: {level: large}}", "names level 'large'; levels are"),
    ],
)
def test_portions_that_no_document_can_belong_to_are_refused(mixture: str, select: str, problem: str) -> None:
    with pytest.raises(UserError, match=problem):
        load_recipe(ALL_FAMILIES, [f"{STAGE}.mixture={mixture}", f"{STAGE}.select={select}"])


def test_a_part_that_is_not_in_the_mix_is_refused() -> None:
    mix = "sources.t2i={kind: mix, parts: {mine: {kind: scenes, count: 9, size: 64, shard_records: 9}}}"
    load_recipe(ALL_FAMILIES, [mix, f"{STAGE}.select={{t2i: {{sources: [mine/cats]}}}}"])
    with pytest.raises(UserError, match="sources names 'yours'; parts are mine"):
        load_recipe(ALL_FAMILIES, [mix, f"{STAGE}.select={{t2i: {{sources: [yours]}}}}"])


def test_documents_made_from_pictures_are_selected_by_the_parts_of_these() -> None:
    changes = [
        "sources.t2i={kind: mix, parts: {mine: {kind: scenes, count: 9, size: 64, shard_records: 9}}}",
        "sources.edit={kind: mix, parts: {others: {kind: scene_edits, count: 9}}}",
        f"{STAGE}.mixture={{understanding: 1, edit: 1}}",
    ]
    known = "{understanding: {sources: [mine]}, edit: {sources: [mine, others/a]}}"
    load_recipe(ALL_FAMILIES, [*changes, f"{STAGE}.select={known}"])
    for family, parts in (("understanding", "mine"), ("edit", "mine, others")):
        with pytest.raises(UserError, match=f"sources names 'yours'; parts are {parts}"):
            load_recipe(ALL_FAMILIES, [*changes, f"{STAGE}.select={{{family}: {{sources: [yours]}}}}"])


@pytest.mark.parametrize(
    ("families", "extra"), [("[]", set()), ("[t2i, text, web]", set()), ("[edit]", {"edit/mixed"})]
)
def test_a_tokenizer_stage_reads_the_images_of_its_extra_families(families: str, extra: set[str]) -> None:
    recipe = load_recipe(ALL_FAMILIES, [f"tokenizer.decoder.extra_families={families}"])
    inputs = {asset.key: set(asset.inputs) for asset in job_assets(recipe)}
    assert inputs["tokenizer/decoder"] == {"t2i/captioned", "tokenizer/joint", *extra}
    assert inputs["tokenizer/pixel"] == {"t2i/captioned"}


def test_a_stage_reads_each_family_at_the_levels_of_its_portions() -> None:
    changes = [
        "levels.half={schedule: [1, 2, 4], cell: 8}",
        f"{STAGE}.mixture={{t2i: 1, half: 1, edit: 1, text: 1}}",
        f"{STAGE}.select={{half: {{family: t2i, level: half}}}}",
    ]
    graph = {asset.key: asset for asset in job_assets(load_recipe(ALL_FAMILIES, changes))}
    assert set(graph["tokens/t2i"].levels) >= {"demo", "half"}
    assert "half" not in graph["tokens/edit"].levels
    read = graph["packs/pretrain_256"].levels_read
    own = load_recipe(ALL_FAMILIES).stages["pretrain_256"].level
    assert read == {"tokens/t2i": (own, "half"), "tokens/edit": (own,), "tokens/text": (own,)}


def test_no_stage_holds_out_what_an_earlier_one_trains_on() -> None:
    load_recipe(ALL_FAMILIES, ["stages.sft.packing.held_out=0.01"])
    with pytest.raises(UserError, match="sft would hold out documents that continued trains on"):
        load_recipe(ALL_FAMILIES, ["stages.sft.packing.held_out=0.1"])


@pytest.mark.parametrize(
    ("selection", "expected"),
    [
        ("t2i/topics", {"t2i/topics"}),
        ("+t2i/filtered", {"t2i/scored", "t2i/filtered"}),
        (
            "+t2i/topics",
            {
                "tokenizer/semantic",
                *(f"t2i/{s}" for s in ("scored", "filtered", "embedded", "selected", "topics")),
            },
        ),
        ("t2i/balanced,t2i/c*", {"t2i/balanced", "t2i/captioned"}),
        ("packs/alignment, tokenizer/joint", {"packs/alignment", "tokenizer/joint"}),
        (
            "training/sft+",
            {"training/rl", "evaluation/rl/fixed_prompts", "training/sft", "evaluation/sft/fixed_prompts"}
            | {"evaluation/rl/overview"}
            | {f"{kind}/{stage}/scenes" for kind in ("pictures", "evaluation") for stage in ("sft", "rl")},
        ),
    ],
)
def test_selection(project: Project, selection: str, expected: set[str]) -> None:
    assert {asset.key for asset in select(job_assets(project.recipe), selection)} == expected


def test_a_misspelt_selection_suggests(project: Project) -> None:
    with pytest.raises(UserError, match="Did you mean 't2i/filtered'"):
        select(job_assets(project.recipe), "t2i/filterd")


def test_thresholds_of_checks_do_not_change_what_is_made(project: Project) -> None:
    """Lowering a floor checks again; it does not train again."""
    asset = next(a for a in job_assets(project.recipe) if a.key == "tokenizer/joint")
    section = project.recipe.tokenizer
    lower = project.recipe.model_copy(update={"tokenizer": section.model_copy(update={"min_psnr": 3.0})})
    longer = project.recipe.model_copy(update={"tokenizer": section.model_copy(update={"ema": 0.9})})
    names = [asset.fingerprint(recipe, None, {}) for recipe in (project.recipe, lower, longer)]
    versions = {asset.code_version(recipe) for recipe in (project.recipe, lower, longer)}
    assert names[0] == names[1] != names[2]
    assert len(versions) == 3


def test_what_the_tokenizer_stages_are_made_from(project: Project) -> None:
    def inputs(**tokenizer: object) -> dict[str, tuple[str, ...]]:
        section = project.recipe.tokenizer.model_copy(update=tokenizer)
        recipe = project.recipe.model_copy(update={"tokenizer": section})
        return {a.key: a.inputs for a in job_assets(recipe) if a.group == "tokenizer"}

    assert inputs()["tokenizer/joint"] == ("t2i/captioned", "tokenizer/pixel", "tokenizer/semantic")
    assert "tokenizer/faces" in inputs(face_oversampling=2)["tokenizer/pixel"]
    published = inputs(semantic=SemanticEncoder(pretrained="google/siglip2-so400m-patch16-naflex"))
    assert "tokenizer/semantic" not in published
    assert published["tokenizer/joint"] == ("t2i/captioned", "tokenizer/pixel")


def test_a_longer_last_training_changes_nothing_before_it(project: Project) -> None:
    section = project.recipe.tokenizer
    decoder = section.decoder.model_copy(update={"steps": 7})
    longer = project.recipe.model_copy(update={"tokenizer": section.model_copy(update={"decoder": decoder})})
    changed = {
        asset.key
        for asset in job_assets(project.recipe)
        if not asset.levels
        and asset.fingerprint(project.recipe, None, {}) != asset.fingerprint(longer, None, {})
    }
    assert changed == {"tokenizer/decoder"}


@pytest.mark.parametrize("start", ["pretrain_256", "pretrain_256@5", "alignmnet", "alignment@last"])
def test_a_start_that_is_no_earlier_stage_and_no_folder_is_noticed_before_any_work(start: str) -> None:
    with pytest.raises(UserError, match=rf"'{start}' is neither an earlier stage .* are \['alignment'\]"):
        load_recipe(ALL_FAMILIES, [f"stages.pretrain_256.start_from={start}"])


@pytest.mark.parametrize("step", ["0", "1000000", "5+1000000"])
def test_a_start_at_a_step_that_is_never_reached_is_noticed_before_any_work(step: str) -> None:
    with pytest.raises(UserError, match=r"stages\.pretrain_256\.start_from: alignment has steps 1 to \d+"):
        load_recipe(ALL_FAMILIES, [f"stages.pretrain_256.start_from=alignment@{step}"])


def test_a_stage_keeps_what_others_start_from_and_is_not_trained_anew_for_it(project: Project) -> None:
    changed = load_recipe(ALL_FAMILIES, ["stages.pretrain_256.start_from=alignment@5+9"])
    asset = next(a for a in job_assets(project.recipe) if a.key == "training/alignment")
    settings = asset.settings(changed, None)
    assert isinstance(settings, TrainSettings)
    assert [step for step in range(1, 20) if settings.keeps(step)] == [5, 9]
    assert asset.fingerprint(changed, None, {}) == asset.fingerprint(project.recipe, None, {})


@pytest.mark.parametrize("start", ["alignment", "alignment@5", "alignment@5+9", "team/model"])
def test_stages_start_from_earlier_ones_and_published_models(start: str) -> None:
    assert (
        load_recipe(ALL_FAMILIES, [f"stages.pretrain_256.start_from={start}"])
        .stages["pretrain_256"]
        .start_from
        == start
    )
