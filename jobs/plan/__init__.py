"""Predict what a recipe will do, before it runs.

`estimate/` computes time, cost and memory. `preflight/` checks models and files. `what_if/` simulates other
settings on existing outputs.
"""
