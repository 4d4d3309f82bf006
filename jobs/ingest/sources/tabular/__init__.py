"""This package reads Parquet and Arrow files (`columnar.py`), converts cells, and finds columns."""
