"""This module contains every use of Dagster's private modules. Review it first when upgrading Dagster."""

from __future__ import annotations

import copy
import os
import runpy
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any

import dagster as dg
import yaml
from dagster._config import ConfigType, ConfigTypeKind, PostProcessingError
from dagster._core.definitions.asset_checks.asset_check_evaluation import (
    AssetCheckEvaluationTargetMaterializationData,
)
from dagster._core.remote_origin import RegisteredCodeLocationOrigin, RemoteRepositoryOrigin
from dagster._core.storage.noop_compute_log_manager import NoOpComputeLogManager
from dagster._utils.interrupts import check_captured_interrupt as check_captured_interrupt
from dagster._utils.schedules import get_next_cron_tick as get_next_cron_tick

_MAX_ENGINES = 80


class ConvertedType(ConfigType):
    """A Dagster config type whose values are validated and converted by a given function.

    Dagster calls the function when a run is launched, and refuses the run if it raises `ValueError`.
    """

    def __init__(self, name: str, convert: Callable[[Any], Any]) -> None:
        super().__init__(key=name, kind=ConfigTypeKind.ANY, given_name=name)
        self.convert = convert

    def post_process(self, value: Any) -> Any:
        """Convert a config value with this type's function, and report a `ValueError` as a config error."""
        try:
            return self.convert(value)
        except ValueError as error:
            raise PostProcessingError(str(error)) from None


def with_code_location(
    instance: dg.DagsterInstance, location: str, repository: str, job: str
) -> dg.DagsterInstance:
    """Return a view of a Dagster instance whose new runs are attributed to a job in a code location.

    The UI's timeline omits runs without a code location, and `execute_in_process` has no argument to set one.
    """
    origin = RemoteRepositoryOrigin(RegisteredCodeLocationOrigin(location), repository).get_job_origin(job)
    view: Any = copy.copy(instance)
    view.create_run_for_job = partial(instance.create_run_for_job, remote_job_origin=origin)
    same: dg.DagsterInstance = view
    return same


def identify_materialization(record: dg.EventLogRecord) -> AssetCheckEvaluationTargetMaterializationData:
    """Return the reference with which the result of a check names the materialisation that it is about."""
    return AssetCheckEvaluationTargetMaterializationData(
        storage_id=record.storage_id, run_id=record.run_id, timestamp=record.timestamp
    )


def freeze_partitions(instance: dg.DagsterInstance, keys: Mapping[str, Sequence[str]]) -> dg.DagsterInstance:
    """Return a view of a Dagster instance in which the dynamic partitions named in `keys` are fixed.

    A run in this view can start and finish although its partition has been deleted from the instance.
    """

    def list_keys(partitions_def_name: str) -> Sequence[str]:
        name = partitions_def_name
        return list(keys[name]) if name in keys else instance.get_dynamic_partitions(name)

    view: Any = copy.copy(instance)
    view.get_dynamic_partitions = list_keys
    view.has_dynamic_partition = lambda partitions_def_name, partition_key: (
        partition_key in list_keys(partitions_def_name)
    )
    same: dg.DagsterInstance = view
    return same


def without_compute_logs(instance: dg.DagsterInstance) -> dg.DagsterInstance:
    """Return a view of a Dagster instance whose runs do not capture stdout and stderr.

    Dagster redirects the descriptors of the whole process, which runs in several threads cannot each do.
    """
    view: Any = copy.copy(instance)
    view._compute_log_manager = NoOpComputeLogManager()
    same: dg.DagsterInstance = view
    return same


@cache
def reuse_sqlite_engines() -> None:
    """Patch Dagster to cache the SQLAlchemy engines of its SQLite event logs in this process.

    Dagster otherwise creates an engine for every query, and so compiles each statement again. The cached
    engines keep no connection open.
    """
    from dagster._core.storage.event_log.sqlite import sqlite_event_log

    module: Any = sqlite_event_log
    create, engines = module.create_engine, OrderedDict[str, Any]()

    def create_engine(url: str, **options: Any) -> Any:
        engines[url] = engine = engines.pop(url, None) or create(url, **options)
        if len(engines) > _MAX_ENGINES:  # Each run has its own database, so the cache must be bounded.
            engines.popitem(last=False)
        return engine

    module.create_engine = create_engine


@contextmanager
def code_server(instance: dg.DagsterInstance, module: str, location: str, file: Path) -> Iterator[Any]:
    """Start a code server that several processes can use and reload, as `dagster dev` does.

    The server loads the definitions in `module`. Its address is written to the workspace `file`, for other
    processes to read.

    Yields:
        The workspace for a web server in this process. Its `reload_code_location(location)` reloads the
        module.
    """
    from dagster._cli.proxy_server_manager import ProxyServerManager
    from dagster._core.workspace.context import WorkspaceProcessContext
    from dagster._core.workspace.load_target import ModuleTarget, WorkspaceFileTarget

    # Dagster takes the first entry of `sys.path` for the script's folder, and hides it while it imports the
    # module. With PYTHONSAFEPATH, that entry is the user's, so a useless one has to come first.
    if paths := os.environ.get("PYTHONPATH"):
        os.environ["PYTHONPATH"] = os.pathsep.join([os.devnull, paths])
    target = ModuleTarget(
        module_name=module, attribute=None, working_directory=os.getcwd(), location_name=location
    )
    with ProxyServerManager(instance, target) as server:
        file.write_text(yaml.safe_dump({"load_from": server.get_code_server_specs()}))
        served = WorkspaceFileTarget(paths=[str(file)])
        with WorkspaceProcessContext(instance, served, version=dg.__version__) as workspace:
            yield workspace


def switch_instigator(workspace: Any, location: str, name: str, on: bool) -> None:
    """Start or stop a sensor or a schedule, given the workspace that `code_server` yields."""
    (repository,) = workspace.create_request_context().get_code_location(location).get_repositories().values()
    instance = workspace.instance
    if repository.has_sensor(name):
        found, start, stop = repository.get_sensor(name), instance.start_sensor, instance.stop_sensor
    else:
        found, start, stop = repository.get_schedule(name), instance.start_schedule, instance.stop_schedule
    if on:
        start(found)
    else:
        stop(found.get_remote_origin_id(), found.selector_id, found)


def daemon_command(workspace: Path) -> list[str]:
    """Return the command line that starts Dagster's daemon with this Python, without relying on the PATH."""
    return [sys.executable, "-m", "nextscale.assets.execution.daemon", "run", "--workspace", str(workspace)]


def run_daemon() -> None:
    """Run the command `dagster-daemon` in this process, with the arguments in `sys.argv`."""
    runpy.run_module("dagster._daemon", run_name="__main__")
