"""`doctor` and `run` say what keeps a GPU from working. `nvidia-smi` and torch's answers are stand-ins."""

import json
import os
import shutil
import subprocess
import sysconfig
from types import SimpleNamespace

import dagster as dg
import pytest
import torch
from tests.pretend_gpu_machine import pretend_gpu_machine, write_photos_inputs
from tests.unfitted import draft
from typer.testing import CliRunner

import nextscale
from nextscale.assets.execution.build import build_assets
from nextscale.assets.execution.gpu_setup import check_gpu_setup_of
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import materialize_stale
from nextscale.infra.errors import UserError
from nextscale.infra.hardware import gpu_setup, machines
from nextscale.infra.hardware.machines import Gpu, Machine
from nextscale.infra.launching.launch import InProcessLauncher, RayJobsLauncher
from nextscale.pipelines.api.build import run_request
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.run_request import RunRequest

CARD = Gpu(name="RTX 4090", gib=24, capability=(8, 9))
PASCAL = Gpu(name="GTX 1080", gib=8, capability=(6, 1), has_kernels=False)
P100 = Gpu(name="Tesla P100", gib=16, capability=(6, 0))
T4 = Gpu(name="Tesla T4", gib=14.6, capability=(7, 5))
AUTO = ("device=auto", "tokens.device=cpu")
ON_CPUS = "this run uses only CPUs"
FAULTS = [
    ({"gpus": [P100], "cuda": "12.6"}, "compute capability 6.0"),
    ({"gpus": [CARD.model_copy(update={"has_kernels": False})]}, "no kernels"),
    ({"gcc": None}, "C compiler"),
    ({"headers": False}, "Python.h"),
    ({"gpus": [], "driver": "550.1"}, "driver 550 is too old"),
]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """`machine(...)` sets up this one; by default, everything works."""
    (programs := tmp_path / "bin").mkdir()
    (tmp_path / "Python.h").touch()
    monkeypatch.setenv("PATH", str(programs))
    monkeypatch.setattr(gpu_setup, "_WSL_SMI", str(tmp_path / "nvidia-smi"))
    for name in ("CC", "CPATH", "C_INCLUDE_PATH", "CUDA_VISIBLE_DEVICES", "RAY_ADDRESS"):
        monkeypatch.delenv(name, raising=False)

    def program(name, script):
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)

    def give(gpus=(CARD,), driver="580.65.06", cc="8.9", cuda="13.0", gcc="exit 0", headers=True, smi=""):
        answers = f"*driver_version*) echo {driver};; *compute_cap*) echo {cc};; *) echo RTX 4090;;"
        if driver:
            program("nvidia-smi", smi or f'case "$1" in {answers} esac')
        if gcc:
            program("gcc", gcc)
        paths = sysconfig.get_paths() | {"include": str(tmp_path if headers else programs)}
        monkeypatch.setattr(sysconfig, "get_paths", lambda *_, **__: paths)
        monkeypatch.setattr(machines, "local_gpus", lambda: list(gpus))
        monkeypatch.setattr(gpu_setup, "torch_cuda", lambda: cuda)

    return give


@pytest.fixture
def check(tmp_path):
    def run(*overrides, upto=""):
        project = Project(draft(str(tmp_path), "one-gpu", list(overrides)).recipe, str(tmp_path))
        return check_gpu_setup_of(project, [one for one in job_assets(project.recipe) if upto in one.key])

    return run


def doctor(home):
    done = CliRunner().invoke(app, ["doctor", "--json", "--home", str(home)])
    assert done.exit_code == 0  # everything runs on CPUs
    names = ("cuda", "C compiler", "Python.h", "kernel cache")
    rows = (row for row in json.loads(done.stdout) if row["name"] in names)
    return [f"{row['found']}. {row['fix']}" for row in rows if not row["ok"]]


@pytest.mark.parametrize(
    ("setup", "what", "fix"),
    [
        ({"gpus": [], "driver": "550.54.15"}, "driver 550 is too old for torch's CUDA 13.0", "TORCH=cu126"),
        (
            {"gpus": [], "driver": "470.82", "cc": "unknown"},
            "driver 470 is too old",
            "Update the driver to 580",
        ),
        ({"gpus": [], "driver": "570.86", "cc": "12.0"}, "driver 570 is too old", "Update the driver to 580"),
        ({"gpus": [], "cuda": None}, "built without CUDA", "TORCH=pypi"),
        ({"gpus": [], "cuda": None, "driver": "535.1"}, "built without CUDA", "TORCH=cu126"),
        ({"gpus": [], "cuda": "12.6", "driver": "535.1"}, "torch finds no GPU", "torch.cuda.init()"),
        ({"gpus": [], "smi": "echo Driver/library version mismatch; exit 18"}, "version mismatch", "Reboot"),
        ({"gpus": [], "smi": r"printf '\370 550.1'"}, "driver 550 is too old", "580"),
        ({"gpus": [PASCAL]}, "no kernels for the GTX 1080", "TORCH=cu126"),
        (
            {"gpus": [CARD, P100], "cuda": "12.6"},
            "P100 has compute capability 6.0",
            "Use a T4 or a newer GPU",
        ),
        ({"gcc": None}, "C compiler, but there is none", "build-essential"),
        ({"gcc": "exit 1"}, "cannot build a library", "build-essential"),
        ({"headers": False}, "Python.h", "-dev"),
    ],
)
def test_doctor_and_a_run_name_the_fault_and_its_fix(machine, check, tmp_path, setup, what, fix):
    machine(**setup)
    with pytest.raises(UserError) as refusal:
        check()
    [row] = doctor(tmp_path)
    assert all(what in said and fix in said for said in (row, str(refusal.value)))


@pytest.mark.parametrize("driver", ["580.65.06", "535.1"])  # the second with NVIDIA's compatibility package
def test_a_machine_on_which_torch_works_passes(machine, check, tmp_path, driver):
    machine(driver=driver)
    assert check() == doctor(tmp_path) == []


@pytest.mark.parametrize(("gpu", "precision"), [(T4, "float16"), (CARD, "bfloat16")])
def test_doctor_names_the_precision_of_a_gpu_that_passes(machine, check, tmp_path, gpu, precision):
    machine(gpus=[gpu])
    assert check() == doctor(tmp_path) == []
    assert (
        f"trains in {precision}"
        in CliRunner().invoke(app, ["doctor", "--json", "--home", str(tmp_path)]).stdout
    )


def test_a_gpu_that_is_too_old_for_triton_may_still_extract_tokens(machine, check):
    machine(gpus=[P100], cuda="12.6")
    assert check(upto="tokens/") == []


def test_a_run_names_all_faults_before_it_makes_anything(machine, tmp_path):
    machine(gpus=[], driver="550.54.15", gcc=None, headers=False)
    with pytest.raises(UserError, match=r"too old.*C compiler.*Python\.h"):
        run_request(
            draft(str(tmp_path), "folder", ["device=cuda", "sources.t2i={kind: scenes, count: 4}"]),
            RunRequest(),
        )
    assert not (tmp_path / "curated").exists()


@pytest.fixture
def first_job(monkeypatch):
    """Stop a run at its first job, and record which GPUs the processes that the job starts would see."""
    seen = []

    def stop(*_):
        seen.append(os.environ.get("CUDA_VISIBLE_DEVICES", "all"))
        raise UserError("the first job has started", "test", "Go on")

    monkeypatch.setattr(InProcessLauncher, "run", stop)
    monkeypatch.setattr("nextscale.jobs.common.runtime.units.start_workers_ahead", lambda *_: None)
    return seen


@pytest.mark.integration
def test_the_demo_leaves_an_old_gpu_alone_unless_the_user_insists(
    machine, first_job, tmp_path, capfd, monkeypatch
):
    def start(*settings, error="the first job has started"):
        with pytest.raises(UserError, match=error):
            nextscale.Project("demo", tmp_path / "home", list(settings)).build()
        return [line for line in capfd.readouterr().err.splitlines() if "GPU" in line or "CPUs" in line]

    machine(gpus=[PASCAL])
    [line] = start()
    assert all(part in line for part in (ON_CPUS, "GTX 1080", "Use a T4 or a newer GPU"))
    assert set(first_job) == {""}
    assert "CUDA_VISIBLE_DEVICES" not in os.environ
    for key in ("device", "tokens.device"):
        assert not start(f"{key}=cuda", error="Triton needs 7.0")
    first_job.clear()
    monkeypatch.setenv("NEXTSCALE_MEMORY_CHECK", "off")
    assert ON_CPUS not in str(start())
    assert set(first_job) == {"all"}


@pytest.mark.integration
@pytest.mark.parametrize(("gpu", "visible"), [(P100, ""), (CARD, "all")])
@pytest.mark.parametrize("way", ["materialize", "bring_up_to_date"])
def test_a_run_from_dagster_hides_only_a_gpu_that_cannot_train(
    machine, first_job, tmp_path, capfd, gpu, visible, way
):
    machine(gpus=[gpu])
    workspace = draft(
        str(tmp_path),
        "folder",
        ["sources.t2i={kind: scenes, count: 4}", "curation.t2i.embedding={encoder: {kind: open_clip}}"],
    )
    project = workspace.project()
    with workspace.open_instance() as instance:
        if way == "materialize":
            report_drops(project, instance)
            keys = ["t2i/scored", "t2i/embedded"]  # Only the second step would use a GPU.
            options = {"instance": instance, "partition_key": "t2i-0000", "raise_on_error": False}
            dg.materialize(build_assets(project), selection=keys, **options)
        else:
            with pytest.raises(UserError, match="the first job has started"):
                list(materialize_stale(project, instance))
    assert set(first_job) == {visible}
    assert capfd.readouterr().err.count(ON_CPUS) == (gpu is P100)


@pytest.mark.parametrize(("setup", "what"), [*FAULTS, ({}, None)])
def test_a_new_home_gets_the_fit_of_a_cpu_if_the_gpu_cannot_train(
    machine, tmp_path, monkeypatch, setup, what
):
    machine(**setup)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    recipe = draft_with_fit(str(tmp_path / "home"), "folder", [f"sources.t2i.uri={tmp_path}"]).recipe
    assert recipe.tokens.device == ("cpu" if what else "cuda")
    assert [what in problem.what for problem in machines.find_local_gpu_problems()] == [True] * bool(what)


@pytest.mark.chaos
def test_no_job_uses_an_old_gpu_that_torch_has_already_found_and_a_new_gpu_repeats_nothing(tmp_path, capfd):
    overrides = write_photos_inputs(tmp_path, 8, 128) | {
        "stages.pretrain.steps": 2,
        "inference.precision": "fp32",
    }
    with pretend_gpu_machine(capability=(6, 1)) as jobs:
        nextscale.Project("photos", tmp_path / "home", overrides).build().require_whole()
    assert "training/pretrain" in jobs
    assert not any(counts.operators for counts in jobs.values())
    assert capfd.readouterr().err.count(ON_CPUS) == 1
    with pretend_gpu_machine() as jobs:
        nextscale.Project("photos", tmp_path / "home", overrides).build()
    assert not jobs


@pytest.mark.parametrize("named", ["/no/gcc", "gcc -O2", ""])
def test_cc_goes_before_gcc_as_in_triton(machine, check, monkeypatch, named):
    machine()
    monkeypatch.setenv("CC", named)
    with pytest.raises(UserError, match=f"CC='{named}' is no program"):
        check()


def test_nvidia_smi_is_found_where_wsl_keeps_it(machine, tmp_path):
    machine(gpus=[], driver="550.1")
    (tmp_path / "bin/nvidia-smi").rename(tmp_path / "nvidia-smi")
    assert "too old" in doctor(tmp_path)[0]


@pytest.mark.parametrize("variable", ["TRITON_CACHE_DIR", "TORCHINDUCTOR_CACHE_DIR"])
@pytest.mark.parametrize(("option", "why"), [("noexec", "noexec"), ("ro", "cannot be written")])
def test_a_kernel_cache_that_cannot_be_used_is_found(full_disk, monkeypatch, variable, option, why):
    monkeypatch.delenv("TRITON_CACHE_DIR", raising=False)
    monkeypatch.setenv(variable, str(full_disk / "not/yet"))
    assert gpu_setup.cache_problem() is None
    subprocess.run(["mount", "-o", f"remount,{option}", full_disk], check=True)
    problem = gpu_setup.triton_problems()["kernel cache"]
    assert why in problem.what
    assert variable in problem.fix


def test_only_what_would_fail_is_refused(machine, check, monkeypatch):
    machine(gcc=None)
    assert check(upto="tokens/") == []
    with pytest.raises(UserError, match="C compiler"):
        check(*AUTO)
    machine(gpus=[], driver="550.1", gcc=None)
    assert check("device=cpu", "tokens.device=cpu") == check(upto="t2i/") == []
    for [warning] in (check(*AUTO), check(upto="fixed_prompts")):
        assert "stay idle" in warning
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert check(*AUTO) == []
    monkeypatch.setenv("NEXTSCALE_MEMORY_CHECK", "off")
    assert "needs a GPU" in check()[0]


def test_without_a_gpu_only_a_recipe_that_needs_one_is_refused(machine, check):
    machine(gpus=[], driver=None, gcc=None)
    assert check(*AUTO) == []
    with pytest.raises(UserError, match="needs a GPU, but none is visible"):
        check()


def test_on_a_cluster_its_nodes_count_and_not_this_machine(machine, check, monkeypatch):
    machine(gpus=[], driver="550.1", gcc=None)
    nodes = [Machine(address="head", gib=8)]
    monkeypatch.setattr(RayJobsLauncher, "machines", lambda *_: nodes)
    assert check("launcher=ray_jobs") == []
    nodes.append(Machine.model_validate_json(machines.this_machine().model_dump_json()))
    with pytest.raises(UserError, match=r"^node .*too old"):
        check("launcher=ray_jobs")


@pytest.mark.parametrize(
    ("built", "runs", "fails"),
    [
        (["sm_75", "sm_80", "sm_100a"], [(7, 5), (8, 9), (10, 3)], [(6, 1), (7, 0), (9, 0), (12, 0)]),
        (["sm_90", "compute_90"], [(12, 0)], [(8, 9)]),
        (["gfx942"], [(9, 4)], []),
    ],
)
def test_the_cards_that_a_build_has_kernels_for(monkeypatch, built, runs, fails):
    cards = [SimpleNamespace(name="", total_memory=1, major=one, minor=other) for one, other in runs + fails]
    for name, value in {"is_available": True, "device_count": len(cards), "get_arch_list": built}.items():
        monkeypatch.setattr(torch.cuda, name, lambda value=value: value)
    monkeypatch.setattr(torch.cuda, "get_device_properties", cards.__getitem__)
    assert [gpu.capability for gpu in machines._list_gpus_with_torch() if gpu.has_kernels] == runs


def test_the_build_is_that_of_the_real_torch():
    assert gpu_setup.torch_cuda() == torch.version.cuda


@pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")
def test_a_real_compiler_passes_unless_it_lacks_the_c_librarys_headers(tmp_path, monkeypatch):
    monkeypatch.setenv("CC", shutil.which("gcc"))
    assert gpu_setup.compiler_problem() is None
    (tmp_path / "gcc").write_text(f'#!/bin/sh\nexec {os.environ["CC"]} -nostdinc "$@"\n')
    (tmp_path / "gcc").chmod(0o755)
    monkeypatch.setenv("CC", str(tmp_path / "gcc"))
    assert "cannot build" in gpu_setup.compiler_problem().what
