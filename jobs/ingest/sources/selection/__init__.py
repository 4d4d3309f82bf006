"""This package decides which of a source's files and rows are used, and to which split each belongs.

Files are chosen when the source is listed. Read `listed.py` first, which applies the file patterns
(`patterns.py`), the configurations of a dataset card (`cards.py`) and the detection of masks (`masks.py`).

`find_splits.py` then finds the dataset's splits, from the names of folders and files (`split_names.py`), from
the card, from lists of files or from a column. `split_uses.py` decides the *use* of each split: trained on,
held out or left out. The use is stored in the listing, with each file.

Rows are chosen when they are imported. `rows.py` gives each record its split, and applies the conditions of
`where` (`conditions.py`).
"""
