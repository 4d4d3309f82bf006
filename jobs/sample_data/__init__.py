"""Provide data for demos and tests.

`scenes/` generates the synthetic dataset of shapes. `example_data/` downloads a small dataset of real photos.
"""
