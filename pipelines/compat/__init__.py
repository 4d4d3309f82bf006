"""Support for the homes and Dagster jobs of earlier releases.

`workspace/drafting.py` calls `shipped_recipes` and `earlier_defaults`, so that a recipe keeps the meaning
that it had when a home first used it; `workspace/fit.py` calls the former too. `workspace/stored_model.py`
calls `unrecorded_models` for a model whose recipe and inputs were never recorded. `jobs.py` adds the
deprecated Dagster jobs of `old_jobs`. `progress_lines` holds released functions that only users' programs
call.
"""
