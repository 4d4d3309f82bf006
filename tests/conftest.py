"""The environment of all tests, and the real services that they share: Ray, an S3 server and a hub."""

from __future__ import annotations

import gc
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import typer
from hypothesis import settings
from xdist.scheduler import LoadScopeScheduling

from tests.dagster_databases import close_connections, reuse_databases
from tests.forked_workers import DRAFTS_VARIABLE, VARIABLE, forked_workers
from tests.remembered_charts import draft_charts, remember_charts
from tests.stand_in_hub import Hub, stand_in_hub

pytest_plugins = ["tests.root_logs", "tests.tiers"]

TESTS = Path(__file__).parent
MEMORY, ENOUGH = "/dev/shm", 10 << 30
FORKS = pytest.StashKey[tuple[str, Callable[[], None]]]()

# Test processes share the cores, and too many threads would block each other. Read when torch is imported.
os.environ.setdefault("OMP_NUM_THREADS", "1")

# A fit would choose bf16 on some machines, and results would then depend on the machine.
os.environ.setdefault("ONEDNN_MAX_CPU_ISA", "AVX512_CORE")

# No test waits for the hub or depends on it. `published` fills the cache, if this allowed it before.
os.environ.setdefault("NEXTSCALE_TESTS_OFFLINE", os.environ.get("HF_HUB_OFFLINE", "0"))
os.environ["HF_HUB_OFFLINE"] = "1"

# Databases and outputs wait for the disk at every step, so tests write to memory if there is enough of it.
if os.path.isdir(MEMORY) and shutil.disk_usage(MEMORY).free > ENOUGH:
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", MEMORY)

CHEAPER = {
    # glibc would return the memory of freed tensors to the system, and fetch it again page by page.
    "MALLOC_MMAP_THRESHOLD_": str(32 << 20),
    "MALLOC_TRIM_THRESHOLD_": str(256 << 20),
    # Page faults are slow in a virtual machine, and huge pages need far fewer.
    "GLIBC_TUNABLES": "glibc.malloc.hugetlb=1",
    # torch's compiler would start a pool of processes, for which no core is free.
    "TORCHINDUCTOR_COMPILE_THREADS": "1",
    # Nobody reads Ray's metrics and reports here, and making them keeps an idle Ray busy.
    "RAY_enable_metrics_collection": "false",
    "RAY_event_stats": "false",
    "RAY_raylet_report_resources_period_milliseconds": "500",
    "REPORTER_UPDATE_INTERVAL_MS": "3600000",
    "METRICS_RECORD_INTERVAL_S": "3600",
    # Otherwise its agents keep asking whether the raylet is their parent, which it is not for a fork.
    "RAY_enable_pipe_based_agent_to_parent_health_check": "true",
}
for name, value in CHEAPER.items():
    os.environ.setdefault(name, value)

# For this process, and for every Python that it starts.
runpy.run_path(str(TESTS / "startup" / "sitecustomize.py"))
os.environ["PYTHONPATH"] = os.pathsep.join(
    filter(None, [os.environ.get("PYTHONPATH"), str(TESTS / "startup")])
)

# Where the machine has no uv, `make setup` puts one here.
os.environ["PATH"] += f"{os.pathsep}{Path(sys.executable).parent}"

# In the background, and under nohup, every process that a test starts would ignore these.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

# Some environments set the terminal's width, but output to a pipe must be as wide as its lines.
os.environ.pop("COLUMNS", None)

# A larger machine would overlap runs, but many tests count runs or must not start Ray.
if (os.cpu_count() or 1) >= 4:
    os.environ.setdefault("NEXTSCALE_MAX_RUNS", "1")

remember_charts()

# No timed assertions: a busy machine must not fail a test.
settings.register_profile("untimed", deadline=None, max_examples=50)
settings.load_profile("untimed")


class ByFixtures(LoadScopeScheduling):
    """Gives tests that share fixtures to one process: a file, or a folder whose fixtures outlast a file."""

    def _split_scope(self, nodeid: str) -> str:
        file = TESTS.parent / nodeid.partition("::")[0]
        folders = (folder for folder in file.parents if folder.is_relative_to(TESTS))
        return str(next(filter(_shares_fixtures, folders), file))


@cache
def _shares_fixtures(folder: Path) -> bool:
    conftest = folder / "conftest.py"
    lasting = conftest.exists() and re.search(r'scope="(package|session)"', conftest.read_text())
    return folder != TESTS and bool(lasting)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByFixtures:
    """How `make test` shares the tests between processes."""
    return ByFixtures(config, log)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """All test processes fork from one process, which imports its libraries while they collect."""
    if FORKS not in node.config.stash:
        node.config.add_cleanup((stack := ExitStack()).close)
        node.config.stash[FORKS] = stack.enter_context(forked_workers())
    node.workerinput["forked_python"], _ = node.config.stash[FORKS]


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_node_collection_finished(node: Any) -> None:
    _, wait = node.config.stash[FORKS]
    wait()


def pytest_configure(config: pytest.Config) -> None:
    """Set up a run of the quick or the integration tier."""
    if config.option.markexpr in ("quick", "integration"):  # chaos tests take the docs' screenshots
        draft_charts()
        os.environ[DRAFTS_VARIABLE] = "1"
    if config.option.markexpr == "quick" and "PYTEST_XDIST_WORKER" not in os.environ:
        # A quick test must not pass only because another tier has downloaded a model. Workers inherit this.
        config.add_cleanup((empty_cache := TemporaryDirectory()).cleanup)
        os.environ["HF_HUB_CACHE"] = empty_cache.name


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Imports leave little garbage: look for none, and keep them out of all later garbage collections."""
    from nextscale.infra.system.quick_exit import skip_final_collections

    skip_final_collections()
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()
        # An import has set this. Fixtures of a module would run before `_scripts_find_their_neighbours`.
        os.environ.pop("PYTHONSAFEPATH", None)


@pytest.fixture(autouse=True)
def _later_imports_stay_out_of_collections() -> Iterator[None]:
    """Garbage collections would take long with all that tests import."""
    before = len(sys.modules)
    yield
    if len(sys.modules) > before:
        gc.collect()
        gc.freeze()


@pytest.fixture(scope="session", autouse=True)
def _databases_open_faster() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        reuse_databases(patch)
        yield


@pytest.fixture(scope="session", autouse=True)
def _command_line_is_built_once() -> Iterator[None]:
    """Typer reads the signatures of all commands for every call."""
    built = cache(typer.main.get_command)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.Typer, "__call__", lambda app, *args, **options: built(app)(*args, **options))
        yield


@pytest.fixture(scope="session", autouse=True)
def _estimates_time_each_network_once(request: pytest.FixtureRequest) -> None:
    """A run estimates its duration by timing its networks repeatedly. Tests need no precise time."""
    if request.config.option.markexpr == "integration":
        import_module("nextscale.jobs.plan.estimate.networks").TIMED_SECONDS = 0


@pytest.fixture(autouse=True)
def _databases_are_closed() -> Iterator[None]:
    yield
    close_connections()


@pytest.fixture(autouse=True)
def _scripts_find_their_neighbours() -> Iterator[None]:
    """A command that ran in this process has set this for all later ones."""
    os.environ.pop("PYTHONSAFEPATH", None)
    yield
    os.environ.pop("PYTHONSAFEPATH", None)


@pytest.fixture(scope="session")
def forked_python(pytestconfig: pytest.Config) -> Iterator[str]:
    """An interpreter that starts at once. From here on, the workers of every process do, too."""
    with ExitStack() as stack:
        if not (python := getattr(pytestconfig, "workerinput", {}).get("forked_python")):
            python, wait = stack.enter_context(forked_workers())
            wait()
        stack.enter_context(pytest.MonkeyPatch.context()).setenv(VARIABLE, python)
        yield python


@pytest.fixture(scope="session")
def ray_session(forked_python: str) -> Iterator[None]:
    """One local Ray with two cores for the whole test session."""
    import ray

    from nextscale.infra.launching.local_ray import ensure_ray

    ensure_ray()
    yield
    ray.shutdown()


@pytest.fixture(scope="session", autouse=True)
def _start_shared_services(request: pytest.FixtureRequest) -> None:
    """In a parallel run, fork processes from the first test on, and start Ray unless a test is quick.

    Otherwise a job might start Ray by itself, and all later tests would wait for workers that are not forked.
    """
    if "PYTEST_XDIST_WORKER" in os.environ:
        has_quick = any(item.get_closest_marker("quick") for item in request.session.items)
        request.getfixturevalue("forked_python" if has_quick else "ray_session")


@pytest.fixture(scope="session")
def published() -> Callable[[str], str]:
    """A function that downloads one of the models in `tests/published.py` if needed, and returns its name."""
    from tests.published import require_model  # huggingface_hub reads HF_HUB_OFFLINE on import

    return require_model


@pytest.fixture(scope="session")
def s3_server() -> Iterator[str]:
    """The address of a real S3 server on loopback (moto's)."""
    from moto.server import ThreadedMotoServer

    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0)
    server.start()
    host, port = server.get_host_and_port()
    yield f"http://{host}:{port}"
    server.stop()


@pytest.fixture
def s3_root(s3_server: str, monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> str:
    """A fresh bucket as `s3://name`, with the environment set so that every process reaches it."""
    import boto3
    from s3fs import S3FileSystem

    # s3fs caches instances by their arguments; one created in another environment must not be reused here.
    S3FileSystem.clear_instance_cache()
    for name, value in {
        "AWS_ENDPOINT_URL": s3_server,
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_DEFAULT_REGION": "us-east-1",
        "NEXTSCALE_MODEL_CACHE": str(tmp_path_factory.mktemp("models")),
    }.items():
        monkeypatch.setenv(name, value)
    bucket = f"bucket-{uuid.uuid4().hex}"
    boto3.client("s3").create_bucket(Bucket=bucket)
    return f"s3://{bucket}"


@pytest.fixture
def hub(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Hub]:
    """A stand-in for Hugging Face without any models, and an empty cache."""
    with stand_in_hub(monkeypatch, tmp_path / "hub-cache") as server:
        yield server


@pytest.fixture
def full_disk(tmp_path: Path) -> Iterator[Path]:
    """A real file system of one megabyte."""
    mount = tmp_path / "small"
    mount.mkdir()
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", str(mount)], capture_output=True, check=False
    )
    if done.returncode:
        pytest.skip(f"mounting a small file system needs root: {os.fsdecode(done.stderr).strip()}")
    yield mount
    subprocess.run(["umount", str(mount)], check=True)
