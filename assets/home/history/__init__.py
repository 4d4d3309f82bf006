"""This package tracks a home's earlier recipes and outputs, and explains what has changed since.

Read `origins.py` first. It records each output's *origin*: the settings, job version and inputs behind its
fingerprint. `recipes.py` archives the recipes, and `stored.py` finds the outputs of all recipes. `causes.py`
explains why an output is *stale* (its settings or inputs have changed) or *outdated* (older code built it).
`repeats.py` prevents a training from being repeated only because the code is newer. `fit.py` stores the
*fit*: the settings that were chosen automatically for the home's images and machine.
"""
