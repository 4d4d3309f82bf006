"""This package writes a small, openly licensed dataset of photos, edits, subjects and videos.

Read `write.py` first, which implements `nextscale example-data`. A *dataset* is one publisher's files
(`datasets.py`), which are downloaded (`download.py`), or a folder that the user supplies
instead. `selection.py` chooses the files to copy, and `edits.py` computes edits from further photos.
`destination.py` moves finished folders into place without replacing any file of the user, and `credits.py`
writes `CREDITS.md`.
"""
