"""Run a list of jobs one after another at low priority, to preview what they would keep and reject.

Usage: `python -m nextscale.jobs.plan.what_if.recount PLAN`. The file PLAN holds a JSON list with the name and
the spec of each job.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from nextscale.infra.job import load_job, spec_type
from nextscale.infra.reporter import SilentReporter

if __name__ == "__main__":
    os.nice(10)
    for name, spec in json.loads(Path(sys.argv[1]).read_bytes()):
        job = load_job(name)
        job(spec_type(job).model_validate(spec), SilentReporter())
