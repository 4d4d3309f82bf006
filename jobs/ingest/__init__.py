"""Get raw data into the pipeline.

`sources/` lists datasets and reads them as records. `fetch/` downloads the files that a source lists by URL.
"""
