"""The top layer of nextscale: Dagster definitions, recipes, the command line, the Python API, the web UI.

A *recipe* is the YAML config file of a project, and the shipped recipes are in `recipes/`. A *home* is the
directory or bucket prefix that holds a project's outputs. A *drop* is a partition of the raw data.

To follow a run, read `api/project.py` first, then `api/build.py`. To see what Dagster loads, read
`build_definitions.py`, which collects the Dagster jobs, sensors and schedules from the modules beside it.
`cli/` is the command line, `pages/` is the web UI, and `datasets/` exports curated data. All of them open a
home through `workspace/`.
"""
