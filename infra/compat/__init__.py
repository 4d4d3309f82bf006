"""Support for data that earlier releases stored or submitted. You can skip it on a first reading.

The only module is `job_names`, which `infra.job.load_job` uses to find jobs whose modules were renamed.
"""
