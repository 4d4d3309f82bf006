"""Check a run's models, files and GPU memory before its first job starts, so that mistakes fail early.

Start with `check_models` in `model_checks.py`. It verifies that the pretrained models exist, and then runs
the compatibility checks that `architecture_checks.py` collects. `memory.py` adapts jobs to the available
GPUs, and `gpu_use.py` warns about idle ones. A *base* is the model that a training starts from, and a *pin*
is the commit of a hub model that a project keeps using.
"""
