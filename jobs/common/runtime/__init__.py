"""This package runs a job's work in parallel, retries it after crashes, and prefetches its data.

Read `units.py` first. A *unit* is a named piece of a job's work, such as one shard, which is retried on its
own. A *receipt* is the file that marks a unit as finished, so a resumed job runs only the units without one.
The *driver* is the process that hands units to *workers*, which run on Ray (`ray_units.py`) or in child
processes (`child_units.py`).

`attempts.py` isolates records that crash their worker, `unit_progress.py` reports progress within a unit, and
`earlier.py` reuses per-record results of earlier outputs. `batch_runner.py` does batch inference. `ahead.py`
and `decoding.py` prefetch in threads, and `prefetch.py` prefetches training data in processes.
"""
