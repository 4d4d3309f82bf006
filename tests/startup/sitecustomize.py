"""What every Python process of the tests runs first."""

import gc
import os
import sys

# With the default of 700 new objects, a fifth of the time of large imports goes into looking for garbage.
gc.set_threshold(50_000)

launcher, arguments = os.environ.get("TESTS_LAUNCHER"), sys.orig_argv[1:]
if launcher and arguments:
    first, second, *_ = map(os.path.basename, [*arguments, ""])
    if first in ("default_worker.py", "_lone_worker.py") or (first, second) == ("-m", "nextscale.jobs.main"):
        os.execv(launcher, [launcher, *arguments])  # see ../forked_workers.py
    if first == "-u" and second in ("monitor.py", "log_monitor.py"):
        os._exit(0)  # Ray's autoscaler has no nodes to start, and nobody asked for the logs of workers
