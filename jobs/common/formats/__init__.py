"""This package writes and reads the files that hold curated documents, tokens and packs.

`curated_tars.py` handles the WebDataset tars that curation writes. For tokens and packs, read `schemas.py`
first, which defines the Parquet columns. `token_readers.py` gives random access to those files, and
`sequences.py` turns their documents, and every prompt, into the transformer's input. docs/formats.md
describes all formats.

A *document* is one training sample, which consists of text and image *segments*. A *pack* is a group of
documents that are trained on as one sequence. A *view* is the encoding of one random crop and flip of an
image.
"""
