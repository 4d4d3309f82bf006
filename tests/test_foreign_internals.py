"""Every use of the internals of the standard library or of a dependency names the test that guards it.

Prefer a public interface. Otherwise add an entry to `GUARDS`, with a test that fails if the internal goes
away, changes its meaning, or is no longer called. Tests that have no better place are in this file.
"""

import os
import py_compile
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.foreign_internals import find_uses

ROOT = Path(__file__).parents[1]
LAYERS = ("assets", "infra", "jobs", "model", "pipelines", "src")

DOCUMENTED = {
    "sys.argv",
    "tempfile.tempdir",
    "warnings.showwarning",
    "Image.MAX_IMAGE_PIXELS",
    "torch.backends.cudnn.allow_tf32",
    "torch.backends.cudnn.benchmark",
    "torch.backends.cudnn.deterministic",
}
"""The globals that are meant to be assigned."""

GUARDS = {
    "assets/execution/dagster_internals.py": {
        "dagster._config": "test_the_launchpad_takes_hyperparameters",
        "dagster._core.definitions.asset_checks": "test_a_changed_setting_warns_until_it_is_taken_back",
        "dagster._core.remote_origin": "test_runs_belong_to_their_dagster_job_in_the_code_location",
        "dagster._core.storage.event_log.sqlite": "test_dagster_reuses_the_engine_of_an_event_log",
        "dagster._core.storage.noop_compute_log_manager _compute_log_manager": (
            "test_drops_that_overlap_give_the_same_bytes"
        ),
        "dagster._core.workspace dagster._cli": "test_new_tokens_are_packed_once_by_the_sensor",
        "dagster._utils.interrupts": "test_dagster_shows_a_captured_interrupt",
        "dagster._utils.schedules": "test_dagster_can_schedule_every_accepted_expression",
    },
    "infra/hardware/gpu_memory.py": {
        "_C _cuda_clearCublasWorkspaces": "test_torch_can_free_the_workspace_of_cublas"
    },
    "infra/files/hub_datasets.py": {
        "_repo_and_revision_exist": "test_a_dataset_is_read_although_every_request_fails_once"
    },
    "infra/launching/job_server.py": {"ray._raylet": "test_ray_finds_a_token_without_its_mode"},
    "infra/launching/local_ray.py": {
        "_client_job": "test_workers_do_not_import_from_the_current_folder",
        "ray._private.ray_constants ray_constants.ENABLE_RAY_CLUSTER": "test_it_listens_on_loopback_only",
        "ray._private.utils utils.set_sigterm_handler": "test_starting_ray_keeps_the_handler_of_sigterm",
        "ray._private.worker _global_node": "test_a_dead_raylet_is_noticed",
        "timed_out_during_startup": "test_a_local_ray_that_does_not_start_is_removed_and_tried_again",
    },
    "infra/launching/ray_agents.py": {
        "ray._private.services ray._private.ray_constants": "test_the_agents_end_with_the_raylet",
        "_build_python_executable_command_memory_profileable": "test_the_agents_end_with_the_raylet",
    },
    "infra/launching/ray_usage_stats.py": {
        "ray._private services.start_ray_process UsageStatsHead.run": (
            "test_a_local_ray_contacts_no_other_host"
        )
    },
    "infra/hardware/machines.py": {
        "ray._common.utils": "test_on_a_cluster_its_nodes_count_and_not_this_machine"
    },
    "infra/plugins/child.py": {
        "SourceFileLoader.get_code": "test_a_plugin_ignores_stale_bytecode",
        "os._exit": "test_an_edit_during_a_run_is_not_loaded_after_a_crash",
    },
    "infra/system/quick_exit.py": {"sys.stderr": "test_triton_reports_no_leaks"},
    "infra/preflight.py": {"_private _global_node": "test_a_ray_job_publishes_the_same_bytes_as_in_process"},
    "infra/files/full_disk.py": {"_base_exc": "test_a_full_disk_and_a_damaged_tar_restart_no_workers"},
    "infra/files/remote_file.py": {"_fetch_range": "test_files_are_listed_and_read_and_a_change_is_noticed"},
    "infra/config/yaml_model.py": {"control_character": "test_hostile_yaml_is_refused_with_its_line"},
    "jobs/common/training/checkpoints/pt_format.py": {
        "_checkpoint_offset": "test_torch_locates_a_tensor_in_its_file"
    },
    "jobs/common/encoders/open_clip_model.py": {
        "open_clip.factory._find_checkpoint_in_dir": "test_a_published_model_embeds_as_open_clip_does"
    },
    "model/images/decoding.py": {
        "truncated": "test_half_a_file_is_truncated",
        "AvifImagePlugin.DEFAULT_MAX_THREADS": "test_pillow_takes_its_avif_threads_from_a_global",
    },
    "jobs/generate/serve/deployment.py": {
        "ray._common ray.serve._private add_port_to_grpc_server": "test_servers_listen_on_loopback_only"
    },
    "jobs/ingest/sources/text_files/csv_rows.py": {"field_limit": "test_a_row_that_cannot_be_read_says_why"},
    "jobs/tokenize/tokenizer/perceptual.py": {
        "torchmetrics.functional.image.lpips": "test_it_is_the_formula"
    },
    "jobs/train/dataset.py": {
        "torch.utils.data._utils": "test_workers_deliver_every_pack_once_and_the_home_s_model_reads_them"
    },
    "jobs/common/training/optimizers/deepspeed_setup.py": {
        "_do_optimizer_sanity_check": "test_deepspeed_overlaps_zero_1_in_bf16",
        "deepspeed.ops.__compatible_ops__": "test_deepspeed_compiles_nothing_on_a_cpu",
    },
    "jobs/common/training/optimizers/engine.py": {
        "_foreach_mul_ _foreach_norm": (
            "test_a_step_of_photos_seldom_waits_for_the_gpu_and_has_the_losses_of_a_cpu"
        ),
        "_global_grad_norm": "test_a_gradient_that_is_too_large_changes_nothing",
        "_hp_mapping": "test_a_checkpoint_holds_the_whole_state_although_nothing_is_gathered",
        "_lazy_init_hp_params_optimizer_state": "test_a_restored_engine_learns_the_same_again",
        "functional.linear": "test_zero_3_leaves_torchs_functions_as_they_were",
    },
    "jobs/common/training/launching/workers.py": {
        "_base_exc": "test_an_error_that_stays_comes_out_as_it_was_raised",
        "_ENDED_BY_RAY": "test_the_raylet_still_has_its_words_for_a_lack_of_memory",
    },
    "jobs/common/training/launching/loopback.py": {
        "TCPStore": "test_a_run_with_several_workers_listens_on_loopback_only"
    },
    "jobs/common/training/optimizers/muon.py": {
        "_foreach_add_ _foreach_lerp _foreach_lerp_ _foreach_mul_": "test_it_is_torchs_own_but_for_rounding"
    },
    "jobs/common/training/optimizers/sharded_muon.py": {
        "_foreach_add_": "test_a_gpu_stacks_equal_shapes_within_a_limit_and_gets_the_cpus_update",
        "_hp_mapping": "test_muon_under_deepspeed_updates_once_per_step_and_resumes",
    },
    "model/cuda_graphs.py": {"_C _cuda_clearCublasWorkspaces": "test_torch_can_free_the_workspace_of_cublas"},
    "model/transformer/generation/kv_cache.py": {
        "_flash_attention_forward": "test_the_flash_kernel_reads_rows_of_any_length_in_place"
    },
    "model/transformer/generation/replay.py": {
        "_dynamo": "test_a_failing_compiler_gives_the_plain_result_with_one_warning"
    },
    "model/memory.py": {
        "_cdata torch.utils._python_dispatch torch.utils._pytree": (
            "test_views_count_once_and_freed_tensors_only_in_the_peak"
        ),
        "_grouped_mm _scaled_dot_product_flash_attention _unsafe_view": "test_muon_lora_and_experts_count",
    },
    "model/transformer/network/kernels.py": {
        "_dynamo": "test_other_prompts_scales_and_layers_compile_nothing"
    },
    "model/transformer/network/tiled_attention.py": {
        "_softmax_backward_data": "test_gradients_are_those_of_the_plain_functions"
    },
    "pipelines/api/host_process.py": {
        "_get_running_loop _set_running_loop": "test_the_notebook_runs_in_a_kernel_also_after_an_interrupt",
        "_enter_task _leave_task": "test_a_run_neither_minds_nor_changes_the_state_of_its_process",
    },
}
"""For each source file, the test that guards some names. A module stands for all names in it, and the
spaces in a message are written as underscores.
"""


def test_every_use_has_a_guard_and_every_guard_a_use():
    files = (file for layer in LAYERS for file in (ROOT / layer).rglob("*.py"))
    found = find_uses({file.relative_to(ROOT).as_posix(): file.read_text() for file in files})
    uses = {(path, name.replace(" ", "_")) for path, name in found if name not in DOCUMENTED}
    guarded = {(path, name) for path, some in GUARDS.items() for names in some for name in names.split()}
    pairs = [(a, b) for a in uses for b in guarded if a[0] == b[0] and f"{a[1]}.".startswith(f"{b[1]}.")]
    assert uses - {use for use, _ in pairs} == set(), "Use a public interface, or add a test to GUARDS"
    assert guarded - {guard for _, guard in pairs} == set(), "Remove these from GUARDS"


def test_every_guard_is_a_test():
    text = "\n".join(file.read_text() for file in (ROOT / "tests").rglob("test_*.py"))
    tests = set(re.findall(r"def (test_\w+)\(", text))
    assert {test for some in GUARDS.values() for test in some.values()} - tests == set()


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("from ray._private import worker", {"ray._private.worker"}),
        ("import os\nos._wrap_close", {"_wrap_close"}),
        ("engine._norm, getattr(engine, '_step', 0), Config(_job=1)", {"_norm", "_step", "_job"}),
        (
            "import ray\nray.wait = 1; vars(ray)['get'] = 1; setattr(ray, 'put', 1)",
            {"ray.wait", "get", "put"},
        ),
        ("patch.object(ray, 'get', 1), patch('ray.put')", {"get", "ray.put"}),
        ("import ray\nclass A(ray.B):\n    def _hook(self): super()._hook()", {"_hook"}),
        ("'is full' in str(error)", {"is full"}),
        ("from nextscale.a import _b\nclass A:\n    def _own(self): other._own(row._asdict())", set()),
    ],
)
def test_each_kind_of_use_is_found(text, names):
    assert {name for _, name in find_uses({"a.py": text})} == names


def run_python(code, *arguments, **environment):
    """Run a program in a new process, whose globals it may change, and return the words that it prints."""
    command = [sys.executable, "-c", code, *map(str, arguments)]
    done = subprocess.run(command, env=os.environ | environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


COUNT_ENGINES = """
import sys, sqlalchemy
from dagster._core.storage.event_log import SqliteEventLogStorage
from nextscale.assets.execution.dagster_internals import reuse_sqlite_engines

engines, logs = set(), SqliteEventLogStorage(sys.argv[1])
sqlalchemy.event.listen(sqlalchemy.Engine, "engine_connect", lambda one: engines.add(one.engine))
for _ in range(2):
    logs.get_logs_for_run("run")
    engines.clear()
    for _ in range(3):
        logs.get_logs_for_run("run")
    print(len(engines))
    reuse_sqlite_engines()
"""


@pytest.mark.integration
def test_dagster_reuses_the_engine_of_an_event_log(tmp_path):
    assert run_python(COUNT_ENGINES, tmp_path) == ["3", "1"]


def test_dagster_shows_a_captured_interrupt():
    from dagster._utils.interrupts import capture_interrupts

    from nextscale.assets.execution.dagster_internals import check_captured_interrupt

    with capture_interrupts():
        assert not check_captured_interrupt()
        signal.raise_signal(signal.SIGINT)
        assert check_captured_interrupt()


def test_torch_can_free_the_workspace_of_cublas():
    import torch

    if not torch.backends.cuda.is_built():
        pytest.skip("needs a CUDA build of torch")
    assert callable(torch._C._cuda_clearCublasWorkspaces)


FIND_TOKEN = """
from ray import job_submission
from nextscale.infra.launching.job_server import connect

job_submission.JobSubmissionClient = lambda *_, headers, **more: print(*headers.values())
connect("http://127.0.0.1:1")
"""


@pytest.mark.integration
def test_ray_finds_a_token_without_its_mode():
    assert run_python(FIND_TOKEN, RAY_AUTH_TOKEN="abc", RAY_AUTH_MODE="disabled") == ["Bearer", "abc"]


LOSE_RAYLET = """
import os, pathlib, sys, ray
from nextscale.infra.launching.local_ray import ensure_ray, has_lost_own_ray

ensure_ray()
before = has_lost_own_ray()
node = ray._private.worker._global_node
raylet = dict(node.live_processes())["raylet"]
raylet.kill()
raylet.wait(60)
pathlib.Path(sys.argv[1]).write_text(f"{before} {has_lost_own_ray()}")
node.kill_all_processes(check_alive=False, wait=True)
os._exit(0)
"""


@pytest.mark.integration
def test_a_dead_raylet_is_noticed(tmp_path):
    # The answers go to a file, because Ray may print the dead raylet's log to the standard output.
    run_python(LOSE_RAYLET, tmp_path / "answers", RAY_ADDRESS="")
    assert (tmp_path / "answers").read_text() == "False True"


def test_the_raylet_still_has_its_words_for_a_lack_of_memory():
    from ray._private.services import RAYLET_EXECUTABLE

    from nextscale.jobs.common.training.launching.workers import _ENDED_BY_RAY

    assert _ENDED_BY_RAY.encode() in Path(RAYLET_EXECUTABLE).read_bytes()


def test_a_plugin_ignores_stale_bytecode(tmp_path):
    from nextscale.infra.plugins.host import Host
    from nextscale.infra.plugins.return_values import number
    from nextscale.infra.plugins.settings import Plugin

    (file := tmp_path / "mine.py").write_text("def f(items): return [1]")
    py_compile.compile(str(file), invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH)
    file.write_text("def f(items): return [2]")
    assert run_python("import mine; print(*mine.f(0))", PYTHONPATH=str(tmp_path)) == ["1"]
    with Host(Plugin(target=f"{file}:f")) as host:
        assert host.each([0], check=number) == [2]


def test_torch_locates_a_tensor_in_its_file(tmp_path):
    import torch

    torch.save([torch.zeros(9), torch.tensor([*b"weights"], dtype=torch.uint8)], file := tmp_path / "a.pt")
    start = torch.load(file, map_location="meta", weights_only=True)[1].untyped_storage()._checkpoint_offset
    assert file.read_bytes().startswith(b"weights", start)


def test_pillow_takes_its_avif_threads_from_a_global(monkeypatch):
    from PIL import AvifImagePlugin

    monkeypatch.setattr(AvifImagePlugin, "DEFAULT_MAX_THREADS", 77)
    assert AvifImagePlugin._get_default_max_threads() == 77


START_DEEPSPEED = """
import sys, torch
from torch.nn import functional
from nextscale.jobs.common.training.optimizers import deepspeed_setup
from nextscale.jobs.common.training.optimizers.engine import original_linear

torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
deepspeed = deepspeed_setup.import_deepspeed(torch.device("cpu"))
deepspeed.init_distributed("gloo")
for stage, overlap in ((1, False), (1, True), (3, False)):
    config = {
        "train_batch_size": 1,
        "bf16": {"enabled": True},
        "data_types": {"grad_accum_dtype": "fp32"},
        "zero_optimization": {"stage": stage, "overlap_comm": overlap},
    }
    model, before = torch.nn.Linear(8, 8), dict(vars(functional))
    with original_linear():
        engine = deepspeed_setup.initialize(model, torch.optim.AdamW(model.parameters()), config)
        print(f"{stage}/compiler/{'torch._inductor.compile_fx' in sys.modules}")
        print(f"{stage}/{overlap}/{type(engine.optimizer).__name__}", f"patched/{vars(functional) != before}")
    print(f"restored/{vars(functional) == before}")
"""


@pytest.fixture(scope="module")
def deepspeed_start(tmp_path_factory):
    """The words that a program prints while it starts DeepSpeed, and the folder for compiled operators."""
    folder = tmp_path_factory.mktemp("extensions")
    loopback = "lo0" if sys.platform == "darwin" else "lo"
    return run_python(START_DEEPSPEED, TORCH_EXTENSIONS_DIR=str(folder), GLOO_SOCKET_IFNAME=loopback), folder


@pytest.mark.integration
def test_deepspeed_overlaps_zero_1_in_bf16(deepspeed_start):
    assert {"1/False/BF16_Optimizer", "1/True/DeepSpeedZeroOptimizer"} <= set(deepspeed_start[0])


@pytest.mark.integration
def test_deepspeed_compiles_nothing_on_a_cpu(deepspeed_start):
    assert list(deepspeed_start[1].iterdir()) == []
    assert "1/compiler/False" in deepspeed_start[0]


@pytest.mark.integration
def test_zero_3_leaves_torchs_functions_as_they_were(deepspeed_start):
    assert deepspeed_start[0][-2:] == ["patched/True", "restored/True"]
