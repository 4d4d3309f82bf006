"""Start, restart and stop the workers of a training. Read `workers.py` first."""
