"""Remove unneeded outputs (`cleaning.py`) and forgotten data (`purge.py`) from a home.

Read `needs.py` first. It has the one rule for what may be deleted, and `removal.py` deletes.
"""
