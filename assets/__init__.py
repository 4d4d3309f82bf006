"""This package defines the pipeline's steps as Dagster assets, and decides which of them must run.

The folders `ingest/`, `curate/`, `tokenize/`, `pack/`, `train/` and `evaluate/` declare the assets of a
recipe, with their data quality checks. The work itself is done by the jobs in `nextscale.jobs`. Read
`job_asset.py` first, which defines an asset, and then `graph.py`, which lists them all. `home/` locates the
outputs in storage, `execution/` turns the declarations into Dagster steps, `planner/` runs the missing steps,
and `lineage/` traces records to checkpoints.

The package uses these terms:

- The *recipe* is a project's YAML configuration, and the *home* is the folder or bucket with its outputs.
- An *asset* is a pipeline step such as `t2i/filtered`. An *output* is the folder of one of its partitions.
- A *family* is a task type, such as `t2i` or `edit`.
- A *drop* is a partition of a family's raw data. Its *listing* is the list of its source files.
- A *level* is a training resolution.
- A *fingerprint* is an output's cache key: a hash of its settings, its job's version and its inputs.
- A *manifest* is the file index that a job writes last, which marks the output as finished.
- A *catalogue* is an output's table that says whether each record was kept, rejected or errored.
"""
