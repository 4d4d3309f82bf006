"""An on-disk index of the images in earlier drops, in which a new drop finds duplicates without a full scan.

The index is built from the drops' `data/looks.parquet` when it is first needed, and can be deleted at any
time. Read `earlier.py` first. `runs.py` stores the index as *runs*: sorted tables that each cover consecutive
drops, as in a log-structured merge tree. `hashes.py` searches the runs by perceptual hash, and
`embeddings.py` by embedding. A search returns *places*, which are 64-bit ids made of a drop's number and an
image's row. `rows.py` reads the data at those places.
"""
