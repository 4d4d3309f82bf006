"""Remove outputs from a home: those that nothing needs (`cleaning.py`), or forgotten data (`purge.py`)."""
