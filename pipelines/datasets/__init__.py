"""Make a home's curated data available to other tools.

Read `export.py` first: it writes the curated data and a data card for `nextscale export-dataset`.
`records.py` reads the *records* of an export, each a document of any family with its licence and
credit. `rows.py` has the Parquet columns, and `writers.py` has the file formats. `pipeline.py` instead
streams curated documents in place, as a `webdataset` pipeline.

`choices.py` limits an export to some records, and `originals.py` undoes their crops. `queries.py` searches
images and replaces text with the same filters.
"""
