"""The import package. Its subpackages are the top-level folders of the repository."""

import os

from nextscale import _old_names

__version__ = "0.2.0"

# A wheel has the subpackages in this folder; a checkout has them two levels up.
if not os.path.isdir(os.path.join(__path__[0], "jobs")):
    __path__.append(os.path.dirname(os.path.dirname(os.path.realpath(__path__[0]))))

_old_names.install()

# Threads that share a computation wait for each other a thousand times a second. By default they spin for
# milliseconds before they sleep, and if another process is busy, that keeps the thread they wait for off its
# core. GNU OpenMP, which comes with torch, reads this when torch is loaded.
if "OMP_WAIT_POLICY" not in os.environ:
    os.environ.setdefault("GOMP_SPINCOUNT", "1000")
