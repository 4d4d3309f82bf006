"""The libraries that all steps of the pipeline share. This package contains no job.

`runtime/` runs work units in parallel, and `formats/`, `media/` and `charts/` read and write files.
`fingerprints/` derives cache keys from settings. `models/` loads and exports nextscale models,
and `encoders/` and `vlm/` run published models.
"""
