"""Benchmark scripts that measure the speed, memory and output quality of nextscale.

README.md lists the scripts. Read `harness.py` first: it has the timing helpers, and writes each script's
measurements (called `figures` in the code) to a JSON file in `results/`. Run a script as a module from the
root of a checkout, for example `python -m bench.tokens.pack`.
"""
