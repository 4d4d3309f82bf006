"""Benchmarks of the commands, the web UI and the pipeline's bookkeeping, and of `nextscale plan`'s accuracy.

Each module is a separate script. Read `demo.py` first: it times the demo recipe, and has the helper with
which other benchmarks run `nextscale`. A *home* is a project's output directory, and a *drop* is a partition
of the data. *Bookkeeping* is the work around the jobs: listing sources, locating outputs and recording them
in Dagster.
"""
