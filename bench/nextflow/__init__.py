"""Studies of the paper's own architecture, on scenes of one shape.

`shapes.py` has their data and tests. `study.py` trains the recipe `nextflow`, and `score.py` scores it.
`ablations.py` compares the paper's design choices on a tiny model.
"""
