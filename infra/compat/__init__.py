"""Support for data that earlier releases stored or submitted. You can skip it on a first reading.

`infra.job.load_job` uses `job_names` to find jobs whose modules were renamed. The reader of YAML files uses
`moved_recipes` to find a shipped recipe by its earlier path.
"""
