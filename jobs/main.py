"""Run one job on a cluster. This is the command that the launcher submits to Ray:

    python -m nextscale.jobs.main --job nextscale.jobs.curate.t2i.filter:run --spec URI

URI is the location of the job's JobSpec as JSON. The job writes its progress to standard output as messages
(see `infra.launching.messages`). Its result is the manifest in the spec's output folder.
"""

from __future__ import annotations

import argparse
import sys

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.job import load_job, spec_type
from nextscale.infra.launching.messages import MessageReporter
from nextscale.infra.preflight import require_version


def main(arguments: list[str] | None = None) -> int:
    """Run the job named on the command line. Return the exit status: 0 on success, 2 after a `UserError`."""
    parser = argparse.ArgumentParser(prog="nextscale.jobs.main", description=__doc__)
    parser.add_argument("--job", required=True, help="the job to run, as nextscale.jobs.module:function")
    parser.add_argument("--spec", required=True, help="the URI of the job's JobSpec as JSON")
    options = parser.parse_args(arguments)
    report = MessageReporter(sys.stdout)
    try:
        require_version()
        job = load_job(options.job)
        spec = spec_type(job).model_validate_json(storage.read_bytes(options.spec))
        with explain_full_disk(spec.output):
            job(spec, report)
    except UserError as error:
        report.error(error)
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
