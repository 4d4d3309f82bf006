"""All that we take from Dagster's private modules. Look here first when its pinned version is raised."""

from __future__ import annotations

import copy
import os
import sys
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Any

import dagster as dg
import yaml
from dagster._core.remote_origin import RegisteredCodeLocationOrigin, RemoteRepositoryOrigin

_MOST_ENGINES = 16


def listing_runs_under(
    instance: dg.DagsterInstance, location: str, repository: str, job: str
) -> dg.DagsterInstance:
    """The same instance, but the runs that it creates name a job of a code location.

    The UI's timeline leaves out other runs, and `execute_in_process` has no argument for this.
    """
    origin = RemoteRepositoryOrigin(RegisteredCodeLocationOrigin(location), repository).get_job_origin(job)
    view: Any = copy.copy(instance)
    view.create_run_for_job = partial(instance.create_run_for_job, remote_job_origin=origin)
    same: dg.DagsterInstance = view
    return same


def freeze_partitions(instance: dg.DagsterInstance, keys: Mapping[str, Sequence[str]]) -> dg.DagsterInstance:
    """Return a view of an instance in which some dynamic partitions, by name, have fixed keys.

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


@cache
def reuse_sqlite_engines() -> None:
    """Let this process keep SQLAlchemy's engine for each of Dagster's event logs. No connection stays open.

    Dagster makes a new engine for every query, which then compiles the statement anew.
    """
    from dagster._core.storage.event_log.sqlite import sqlite_event_log

    module: Any = sqlite_event_log
    create, engines = module.create_engine, OrderedDict[str, Any]()

    def create_engine(url: str, **options: Any) -> Any:
        engines[url] = engine = engines.pop(url, None) or create(url, **options)
        if len(engines) > _MOST_ENGINES:  # each run has a database of its own
            engines.popitem(last=False)
        return engine

    module.create_engine = create_engine


@contextmanager
def code_server(instance: dg.DagsterInstance, module: str, location: str, file: Path) -> Iterator[Any]:
    """As in `dagster dev`: serve a module's definitions to several processes, and let any of them reload it.

    Writes the workspace `file` that leads other processes there. Yields the workspace for a web server in
    this process, whose `reload_code_location(location)` loads the module again.
    """
    from dagster._cli.proxy_server_manager import ProxyServerManager
    from dagster._core.workspace.context import WorkspaceProcessContext
    from dagster._core.workspace.load_target import ModuleTarget, WorkspaceFileTarget

    target = ModuleTarget(
        module_name=module, attribute=None, working_directory=os.getcwd(), location_name=location
    )
    with ProxyServerManager(instance, target) as server:
        file.write_text(yaml.safe_dump({"load_from": server.get_code_server_specs()}))
        served = WorkspaceFileTarget(paths=[str(file)])
        with WorkspaceProcessContext(instance, served, version=dg.__version__) as workspace:
            yield workspace


def daemon_command(workspace: Path) -> list[str]:
    """`dagster-daemon run` in this Python, whether or not its scripts are on the PATH."""
    return [sys.executable, "-m", "dagster._daemon", "run", "--workspace", str(workspace)]
