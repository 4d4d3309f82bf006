"""What every Python process of the tests runs first."""

import gc
import os
import sys

# With the default of 700 new objects, a fifth of the time of large imports goes into looking for garbage.
gc.set_threshold(50_000)

FORKED = (
    "/single_worker.py ",
    "-m nextscale.jobs.main ",
    "-m nextscale.jobs.plan.what_if.recount ",
    "/ray/_private/workers/",
    "/ray/_private/runtime_env/agent/main.py ",
    "/ray/dashboard/agent.py ",
    "/ray/dashboard/dashboard.py ",
    "-m nextscale.assets.execution.daemon ",
    "-c from multiprocessing.spawn ",  # Dagster's runs
    "-c from multiprocessing.forkserver ",
)
"""Parts of the commands that `../forked_workers.py` runs."""

UNUSED = ("/ray/autoscaler/_private/monitor.py ", "/ray/autoscaler/v2/monitor.py ", "/log_monitor.py ")
"""Ray's autoscaler has no nodes to start, and nobody asked for the logs of workers."""

if (launcher := os.environ.get("TESTS_LAUNCHER")) and "unforked" not in sys._xoptions:
    # Without the interpreter's own options, such as -u.
    arguments = sys.orig_argv[-len(sys.argv) - (sys.argv[0] in ("-m", "-c")) :]
    program = " ".join(arguments[:2]) + " "
    if any(part in program for part in FORKED):
        os.execv(launcher, [launcher, *arguments])
    if any(part in program for part in UNUSED):
        os._exit(0)

import subprocess  # noqa: E402 (this import is slow, and most processes have become launchers by now)

SLOW_PROGRAMS = {
    "gcs_server": "Ray. Request the fixture `ray_session`",
    "raylet": "Ray. Request the fixture `ray_session`",
    **dict.fromkeys(
        ("chromedriver", "chromium", "chromium-browser", "google-chrome"),
        "a browser. Request the fixture `browser`",
    ),
}
"""The programs that a quick test must not start; see `../tiers.py`."""


def start_unless_refused(self, args, *others, _start=subprocess.Popen.__init__, **options):
    """Replace `Popen.__init__`: while a quick test runs, record and refuse the start of a slow program."""
    if (refusals := os.environ.get("TESTS_REFUSALS")) and args:
        program = args[0] if isinstance(args, list | tuple) else args
        if advice := SLOW_PROGRAMS.get(os.path.basename(os.fsdecode(program))):
            message = f"A quick test must not start {advice}, or mark the test `integration`."
            with open(refusals, "a") as file:
                print(message, file=file)
            raise RuntimeError(message)
    _start(self, args, *others, **options)


subprocess.Popen.__init__ = start_unless_refused
