"""Support for the homes, Dagster jobs and Python functions of earlier releases.

Skip this package on a first reading. Its modules are these:

- `earlier_layers` infers the layers of a home that has stored none, with the files of `shipped_recipes`.
  `earlier_defaults` keeps the home's older defaults. `workspace/recipes/drafting.py` calls both.
- `earlier_commands` recognises a command that the home ran under an earlier release.
  `workspace/recipes/fit.py` calls it.
- `unrecorded_models` infers the recipe and tokenizer of a model whose provenance was never recorded.
  `workspace/models/stored_model.py` calls it.
- `old_jobs` lists the deprecated Dagster jobs, which `jobs.py` adds to the current ones.
- `progress_lines` holds released functions that only users' programs call.
"""
