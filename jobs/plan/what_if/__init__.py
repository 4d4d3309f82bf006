"""Simulate the effect of other settings on a recipe's existing outputs. No other asset uses the results.

Start with `packers.py`, which compares the sequence packing algorithms on a stage's documents. `recount.py`
reruns curation jobs with other thresholds for the web UI.
"""
