"""Wrappers for the tools and models that the benchmarks compare, called *peers*.

Read `timed_training.py` first: it defines the `Peer` base class and trains a model for a fixed CPU time.
`var.py`, `unet.py` and `minimal.py` are the models for `bench/baselines/race.py`. `curation.py` and
`scored_job.py` are the subprocesses of `bench/curation/curate.py`, and `shots.py` is a subprocess of the
scorecard.
"""
