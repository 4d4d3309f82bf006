"""The recipes for GPUs fit their cards; a run chooses what fits, and refuses what cannot."""

from __future__ import annotations

import json
import re
from unittest.mock import Mock

import pytest
import torch
from tests.unfitted import draft

from nextscale.assets.execution.at_launch import form, with_given
from nextscale.assets.execution.build import spec_of
from nextscale.assets.execution.memory_check import check_gpus_of, fit_spec_to_gpus
from nextscale.assets.execution.model_check import settings_of
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.machines import Gpu, Machine
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.common.training.reporting.publish import to_table
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.plan.estimate.gpu_cards import Card, Hardware, parse_card
from nextscale.jobs.plan.estimate.memory_fit import Fitter
from nextscale.jobs.plan.preflight.memory import hardware_of
from nextscale.pipelines.api.build import run_request
from nextscale.pipelines.cli.plan import plan
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.run_request import RunRequest

LOCAL = "launcher=in_process"
SEVEN = "model.pretrained=Qwen/Qwen2.5-7B"


@pytest.fixture
def project_of(tmp_path):
    return lambda name, *overrides: Project(draft(str(tmp_path), name, list(overrides)).recipe, str(tmp_path))


@pytest.fixture
def machine(monkeypatch):
    """`machine(gib of each card...)` gives this machine these cards."""

    def give(*cards, gib=1024, capability=(8, 6)):
        gpus = [Gpu(name=f"card of {size}", gib=size, capability=capability) for size in cards]
        monkeypatch.setattr("nextscale.assets.execution.memory_check.may_have_gpu", lambda: True)
        found = [Machine(address="here", gib=gib, gpus=gpus)]
        monkeypatch.setattr(InProcessLauncher, "machines", lambda *_: found)

    return give


def shares(project, card, gpus):
    """Of the card, for each job that uses a GPU."""
    hardware = Hardware(parse_card(card, "test"), gpus)
    on_gpus = [asset for asset in job_assets(project.recipe) if asset.resources.gpus != 0]
    fitter = Fitter(project.recipe, hardware)
    fits = {key: fitter.fit(key, settings)[1] for key, settings in settings_of(project, on_gpus).items()}
    assert all(fits[asset.key] for asset in on_gpus if asset.is_training)
    return {fit.name: fit.need.gpu / hardware.card.gib for found in fits.values() for fit in found}


def check(project):
    return check_gpus_of(project, job_assets(project.recipe))


def told(project, key, **given):
    """The asset, and the settings that its job gets from a launch with these values."""
    asset = next(asset for asset in job_assets(project.recipe) if asset.key == key)
    schema = form(asset, project.recipe)
    defaults = (
        {name: field.default_value for name, field in schema.config_type.fields.items()} if schema else {}
    )
    spec = with_given(
        asset, spec_of(Place(asset, None, f"{project.home}/stage/run", "f", {}), project), defaults | given
    )
    return asset, fit_spec_to_gpus(project, asset, spec, SilentReporter()).settings


@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "card", "gpus"),
    [
        ("one-gpu", "RTX-4090", 1),
        ("one-gpu", "L4", 1),
        ("one-node", "A100-80", 8),
        ("paper-7b", "H100", 1024),
    ],
)
def test_every_stage_fits_its_card_with_a_tenth_to_spare(project_of, name, card, gpus):
    assert {key: share for key, share in shares(project_of(name), card, gpus).items() if share > 0.9} == {}


@pytest.mark.integration
def test_alignment_without_checkpointing_and_the_tokenizers_whole_batch_do_not(project_of):
    as_in_0_1_1 = [
        "stages.alignment.gradient_checkpointing=false",
        "stages.alignment.zero_stage=1",
        "tokenizer.gradient_checkpointing=false",
        "tokenizer.micro_batch=32",
    ]
    found = shares(project_of("paper-7b", *as_in_0_1_1), "H100", 1024)
    assert {key for key, share in found.items() if share > 1} == {"training/alignment", "tokenizer/decoder"}
    assert found["tokenizer/joint"] > 0.9


@pytest.mark.integration
def test_muon_lora_and_experts_count(project_of):
    def share(*overrides):
        fixed = "stages.pretrain_256.gradient_checkpointing=true"
        return shares(project_of("one-node", fixed, *overrides), "H200", 8)["training/pretrain_256"]

    plain = share()
    assert share("stages.pretrain_256.lora={rank: 16}") < plain < share("stages.pretrain_256.optimizer=muon")
    assert share("model.experts=8", "model.active_experts=2") > plain


@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "cards", "overrides"),
    [
        ("one-gpu", [12], []),
        ("one-gpu", [24], [SEVEN]),
        ("one-gpu", [24], [SEVEN, "stages.alignment.optimizer=muon", "stages.pretrain_256.lora={}"]),
        ("one-node", [40] * 8, ["stages.pretrain_512.gradient_checkpointing=false"]),
        ("one-node", [80] * 8, [SEVEN, "stages.pretrain_256.workers=1"]),
        pytest.param(
            "paper-7b",
            [80] * 8,
            [LOCAL, "tokenizer.micro_batch=32", "tokenizer.gradient_checkpointing=false"],
            marks=pytest.mark.integration,
        ),
    ],
)
def test_a_refusal_names_settings_that_fit(project_of, machine, name, cards, overrides):
    machine(*cards)
    with pytest.raises(
        UserError, match=r"GiB on each GPU, more than .* NEXTSCALE_MEMORY_CHECK=off"
    ) as refusal:
        check(project_of(name, *overrides))
    advice = re.findall(r"--set (\S+?)[,.]?(?: |$)", str(refusal.value))
    assert advice
    assert not [line for line in check(project_of(name, *overrides, *advice)) if refusal.value.where in line]


@pytest.mark.integration
def test_what_no_setting_helps_is_refused_unless_the_check_is_off(project_of, machine, monkeypatch):
    machine(12)
    project = project_of("one-gpu", SEVEN)
    with pytest.raises(UserError, match=r"training/alignment: .* use larger GPUs"):
        check(project)
    monkeypatch.setenv("NEXTSCALE_MEMORY_CHECK", "off")
    assert any(line.startswith("warning: training/alignment: needs") for line in check(project))


@pytest.mark.parametrize("error", [UserError("no such model"), ImportError("no such library"), KeyError(1)])
def test_a_job_whose_memory_cannot_be_counted_runs_with_a_warning(project_of, machine, monkeypatch, error):
    machine(8)
    monkeypatch.setattr("nextscale.jobs.plan.estimate.loads.shapes_of", Mock(side_effect=error))
    project = project_of("one-gpu", "tokens.device=cpu")
    assert any("training/alignment: its memory is not checked" in line for line in check(project))
    asset, settings = told(project, "training/alignment")
    assert settings == asset.settings(project.recipe, None)


@pytest.mark.parametrize(("device", "judges", "wanted"), [("cuda", "cpu", None), ("cpu", "cuda", "cpu")])
def test_images_are_generated_where_they_were_trained_wherever_judges_run(project_of, device, judges, wanted):
    project = project_of("one-gpu", f"device={device}", f"inference.device={judges}")
    asset = next(one for one in job_assets(project.recipe) if one.key.endswith("/fixed_prompts"))
    assert job_device(spec_of(Place(asset, None, project.home, "f", {}), project)) == wanted


def test_main_memory_counts(project_of, machine):
    machine(24, gib=16)
    with pytest.raises(UserError, match="GiB of main memory, more than the machine's 16"):
        check(project_of("one-gpu", SEVEN))


def test_the_smallest_of_mixed_cards_counts(project_of, machine):
    machine(*[80] * 7, 40)
    assert any("the GPUs differ" in line for line in check(project_of("one-node")))
    assert told(project_of("one-node"), "training/pretrain_256")[1].stage.gradient_checkpointing


@pytest.mark.integration
def test_a_card_without_bf16_is_checked_in_fp16_unless_the_stage_asks_for_fp32(project_of, machine):
    project = project_of("one-gpu")
    machine(14.6, capability=(8, 0))
    assert not any("bfloat16" in line for line in check(project))
    machine(14.6, capability=(7, 5))
    (warning,) = (line for line in check(project) if line.startswith("warning"))
    assert "trains the transformer in float16" in warning
    with pytest.raises(UserError, match=r"^training/\w+: needs about .* It fits in .* with --set [^\n]*$"):
        check(project_of("one-gpu", "stages.pretrain_256.gpu_precision=fp32"))


@pytest.mark.integration
def test_a_training_that_may_resume_in_fp32_gets_settings_that_fit_fp32(project_of, machine):
    machine(24, capability=(7, 0))
    project, key = project_of("one-gpu"), "training/pretrain_256"
    assert not told(project, key)[1].stage.gradient_checkpointing
    for step, row in enumerate([{"gradient_scale": 4096.0}, {}], 1):
        with Checkpoints(f"{project.home}/stage/shorter", ALONE, str) as checkpoints:
            checkpoints.save(step, [("weight", torch.ones(1))], to_table([{"step": step} | row]))
        assert told(project, key)[1].stage.gradient_checkpointing == (not row)


@pytest.mark.integration
def test_jobs_need_more_memory_in_fp32(project_of):
    project = project_of("paper-7b")
    on_gpus = settings_of(project, [one for one in job_assets(project.recipe) if one.resources.gpus != 0])
    fitters = [
        Fitter(project.recipe, Hardware(Card("huge", 1e4, None, one), 8, allows_fp16=False))
        for one in ((8, 0), (7, 5))
    ]
    for key in ("tokenizer/joint", "training/sft", "training/rl", "evaluation/sft/fixed_prompts"):
        half, full = (fitter.fit(key, on_gpus[key])[1][0].need.gpu for fitter in fitters)
        assert 1.15 * half < full < 3 * half, key


@pytest.mark.parametrize(
    ("gpus", "named", "expected"),
    [
        ([("Tesla T4", 14.7, (7, 5))], None, (14.7, 65, "float16")),
        ([("NVIDIA A100-SXM4-80GB", 79, (8, 0))], None, (79, 312, "bfloat16")),
        ([("NVIDIA L40S", 44, (8, 9))], None, (44, 362, "bfloat16")),
        ([("NVIDIA A2", 15, (8, 6))], None, (15, None, "bfloat16")),
        ([("NVIDIA L4", 22, (8, 9)), ("Tesla V100-SXM2-32GB", 32, (7, 0))], None, (22, 65, "float16")),
        ([("Tesla T4", 14.7, (7, 5))], "8", (8, 65, "float16")),
        ([], "Tesla T4", (14.6, 65, "float16")),
    ],
)
def test_the_weakest_card_sets_memory_speed_and_precision(project_of, monkeypatch, gpus, named, expected):
    monkeypatch.setenv("NEXTSCALE_CARD", named or "")
    found = [Gpu(name=name, gib=gib, capability=capability) for name, gib, capability in gpus]
    card = hardware_of(project_of("one-gpu").recipe, [Machine(address="a", gib=64, gpus=found)], False).card
    assert (card.gib, card.peak_tflops, card.precision) == expected


@pytest.mark.integration
@pytest.mark.parametrize("key", ["tokenizer/decoder", "training/sft", "training/rl"])
def test_another_card_runs_the_same_training_in_another_way(project_of, machine, key):
    project, found = project_of("paper-7b", LOCAL), []
    for gib in (32, 180):
        machine(*[gib] * 8)
        asset, settings = told(project, key)
        found.append(settings)
    assert found[0] != found[1]
    compared = [
        as_compared(one, dict(asset.thresholds)) for one in (*found, asset.settings(project.recipe, None))
    ]
    assert compared[0] == compared[1] == compared[2]


def test_what_the_recipe_or_a_launch_sets_stays(project_of, machine):
    machine(*[40] * 8)
    key = "training/pretrain_256"
    stage = told(project_of("one-node", "stages.pretrain_256.zero_stage=2"), key)[1].stage
    assert (stage.zero_stage, stage.gradient_checkpointing) == (2, True)
    assert told(project_of("one-node"), key, zero_stage=3)[1].stage.zero_stage == 3


def test_a_home_remembers_what_its_recipe_left_open(tmp_path, machine):
    draft(str(tmp_path), "one-node", ["stages.alignment.gradient_checkpointing=false"]).keep_recipe()
    machine(*[40] * 8)
    project = resume(str(tmp_path)).project()
    assert told(project, "training/pretrain_256")[1].stage.gradient_checkpointing
    assert "gradient_checkpointing" in project.recipe.stages["alignment"].model_fields_set
    draft(str(tmp_path), "one-node").keep_recipe()
    assert "gradient_checkpointing" not in resume(str(tmp_path)).recipe.stages["alignment"].model_fields_set


def test_on_cpus_nothing_is_chosen(project_of, monkeypatch):
    monkeypatch.setenv("NEXTSCALE_CARD", "1")
    project = project_of("one-node", "device=auto", "tokens.device=cpu")
    assert check(project) == []
    asset, settings = told(project, "training/pretrain_256")
    assert settings == asset.settings(project.recipe, None)


@pytest.mark.integration
def test_a_cluster_without_running_gpus_gets_settings_for_an_h100(project_of, machine, monkeypatch):
    machine()
    monkeypatch.setenv("RAY_ADDRESS", "auto")  # nothing connects: the machines are given
    project = project_of("paper-7b", LOCAL)
    assert "set NEXTSCALE_CARD" in check(project)[-1]
    assert told(project, "tokenizer/decoder")[1].tokenizer.micro_batch


@pytest.mark.integration
def test_a_run_is_refused_before_anything_is_made(tmp_path, machine):
    machine(12)
    with pytest.raises(UserError, match=r"training/\w+: needs about"):
        run_request(draft(str(tmp_path), "demo", ["device=cuda", "model={preset: 7b}"]), RunRequest())
    assert not {"curated", "checkpoints"} & {path.name for path in tmp_path.iterdir()}


@pytest.mark.parametrize(
    ("name", "gib"),
    [("4090", 23.5), ("NVIDIA GeForce RTX 3090", 23.6), ("a100 40GB", 39.4), ("16", 16), ("7.5 GiB", 7.5)],
)
def test_cards_by_name_or_size(name, gib):
    assert parse_card(name, "--card").gib == gib


@pytest.mark.parametrize("name", ["A100", "3080", "0", "-1", "nan", "", "H100\nH200"])
def test_an_unknown_card_is_one_line_with_the_known_ones(name, tmp_path):
    with pytest.raises(UserError, match=r"^--card: unknown GPU type .* A100-40, A100-80"):
        plan("one-gpu", None, str(tmp_path), card=name)


@pytest.mark.integration
@pytest.mark.parametrize("name", ["one-gpu", "one-node"])
def test_plan_needs_neither_gpus_nor_the_hub(name, tmp_path, capsys):
    plan(name, ["expected.t2i.count=1e5"], str(tmp_path), card="8", as_json=True)
    found = json.loads(capsys.readouterr().out)
    rows = {row["asset"]: row for row in found["memory"]["assets"]}
    assert rows["evaluation/pretrain_256/fixed_prompts"]["fits"]
    assert not rows["training/pretrain_256"]["fits"]
    assert any(line.startswith("training/pretrain_256: needs") for line in found["warnings"])


@pytest.mark.integration
def test_a_plan_on_a_t4_counts_the_transformer_in_fp16_and_a_trained_tokenizer_in_fp32(
    tmp_path, capsys, monkeypatch
):
    gpus = [Gpu(name="Tesla T4", gib=14.6, capability=(7, 5))]
    monkeypatch.setattr("nextscale.infra.hardware.machines.local_gpus", lambda: gpus)
    plan("one-gpu", ["expected.t2i.count=1e5"], str(tmp_path), as_json=True)
    found = json.loads(capsys.readouterr().out)
    assert found["memory"]["precision"] == "float16"
    assert found["cluster"]["tflops"] == pytest.approx(0.4 * 65, rel=0.1)
    speeds = {
        one["asset"]: one["flops"] / one["gpu_hours"] / 3.6e15 for one in found["assets"] if one["gpu_hours"]
    }
    assert speeds["training/alignment"] == pytest.approx(0.4 * 65, rel=0.1)
    assert speeds["tokens/t2i"] == pytest.approx(0.4 * 8.1 / 4, rel=0.1)
    assert not any("more than the Tesla T4" in line for line in found["warnings"])


@pytest.mark.integration
def test_an_evaluation_is_planned_with_batches_that_follow_the_card(project_of):
    key, project = "evaluation/pretrain_256/fixed_prompts", project_of("one-gpu")
    settings = settings_of(project, job_assets(project.recipe))[key]
    small, large = (
        Fitter(project.recipe, Hardware(Card("card", gib), 1)).fit(key, settings)[1][0] for gib in (4, 24)
    )
    assert (small.problem, large.problem) == (None, None)
    assert large.need.gpu > 2 * small.need.gpu
