"""Studies of the paper's own architecture.

`shapes.py` has their data and tests. `study.py` trains the recipe `nextflow`, and `score.py` scores it.
"""
