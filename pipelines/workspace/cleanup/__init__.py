"""Remove outputs from a home: those that nothing needs (`cleaning.py`), or forgotten data (`purge.py`).

Read `needs.py` first. It has the one rule for what may be deleted, and `removal.py` deletes.
"""
