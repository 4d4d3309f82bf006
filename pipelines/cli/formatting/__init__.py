"""Format results for the terminal. `summary.py` prints the end of a run, with the `summary_*` modules."""
