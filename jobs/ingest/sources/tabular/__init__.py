"""This package reads Parquet rows (`tables.py`), converts cells, and finds columns by name or by content."""
