"""Support for the homes, Dagster jobs and Python functions of earlier releases.

Skip this package on a first reading. Its modules are independent of each other:

- `shipped_recipes` and `earlier_defaults` let a recipe keep the meaning that it had when a home first used
  it. `workspace/drafting.py` calls both, and `workspace/fit.py` calls `shipped_recipes`.
- `unrecorded_models` infers the recipe and tokenizer of a model whose provenance was never recorded.
  `workspace/stored_model.py` calls it.
- `old_jobs` lists the deprecated Dagster jobs, which `jobs.py` adds to the current ones.
- `progress_lines` holds released functions that only users' programs call.
"""
