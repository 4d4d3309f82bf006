"""This package has a reader module for each general kind of source, such as `folder` or `parquet`.

`sources/read.py` defines their interface, and chooses the reader for a source. `kind: table` has a package of
its own, `mapped`.
"""
