"""Define the protocol of each benchmark, in one module per benchmark.

Each module exports a `SUITE`, whose fields `../suite.py` explains. `geneval.py` is a short example to read
first. The prompts and rubrics are read from a clone of the benchmark's repository. A *mended* score is our
correction of a defect in the official script, and is reported next to the official score.
"""
