"""A comparison of nextscale's recipes with other image generators at equal CPU time, called the *race*.

Read `race.py` first; the other modules are its parts. A *peer* is a competing model from `bench/peers/`. The
*judges* are the classifier and the DINOv2 encoder that score generated images. A *ceiling* is the score of
real images or of their reconstructions, which a generator cannot be expected to beat.
"""
