"""Benchmarks of the speed, memory and accuracy of data curation.

Each module is a separate script. Read `curate.py` first: it times image scoring against other tools. A
*planted* case is a known duplicate, fault or forbidden item that a script adds to clean data, to see whether
a filter catches it. A *drop* is a partition of the data, and a *home* is a run's output directory.
"""
