"""The jobs that Ray runs: reading sources, curation, extraction, packing, training and evaluation.

A *job* is a function `run(spec, report) -> Manifest` that builds one output of the pipeline; `infra/job.py`
defines this interface. The `settings.py` file of each subpackage defines that package's part of the *recipe*,
the project's YAML config file, and `recipe` combines these parts. `curate/t2i/filter.py` is a short job to
read first. `main.py` is the entry point of a job on a cluster.

This package imports from `model` and `infra`, but never from `assets` or `pipelines`. docs/architecture.md
lists the subpackages in the order in which they build on each other.
"""
