"""This package defines what a listing records about a source's files, and detects later changes to them.

A reader returns a `Listing` (`listing.py`), whose files may carry metadata (`entries.py`). `stamps.py`
and `changed_files.py` notice changed files. `unchanged.py` does so for a listing that an older
version of the readers made. The other modules check a stored listing.
"""
