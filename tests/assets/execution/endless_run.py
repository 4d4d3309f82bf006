"""`python endless_run.py FOLDER walk|server`: a run that hangs in its only step until it is killed."""

from __future__ import annotations

import sys
import time
import uuid

import dagster as dg

from nextscale.assets.execution.killed import living_executor
from nextscale.assets.execution.runs import execute


@dg.asset(pool="cores")
def endless() -> None:
    print("here", flush=True)
    time.sleep(3600)


def served_job() -> dg.JobDefinition:
    """The job as a server runs it, with its own executor."""
    definitions = dg.Definitions(
        [endless], jobs=[dg.define_asset_job("served", [endless])], executor=living_executor
    )
    return definitions.resolve_job_def("served")


if __name__ == "__main__":
    with dg.DagsterInstance.from_config(sys.argv[1]) as instance:
        if sys.argv[2] == "walk":
            graph = dg.Definitions([endless]).resolve_asset_graph()
            execute(graph, "walked", [endless.key], None, instance, str(uuid.uuid4()))
        else:
            dg.execute_job(dg.reconstructable(served_job), instance)
