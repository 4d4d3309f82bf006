"""The Python API that `import nextscale` exposes: `load` for models, and `Project` for pipelines.

The command line is built on this API. Read `project.py` first, then `launch.py`, which checks a request, and
`build.py`, which runs it. Most other modules print parts of a run's report, and `views/` shows live progress.

A *recipe* is the YAML config file of a project, and a *home* is its output directory. An *output* is the
folder of one partition of one asset. A *selection* names assets by key, pattern or group, as `--select` does.
"""
