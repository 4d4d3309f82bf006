"""The place Data: the gallery of records, and the pages that add, filter, correct and export data.

Read `gallery.py` first. Its filters are in `data_filters.py`, its queries in `catalogues.py`, and its script
in `static/gallery/main.js`. `viewer.py` shows one record over the gallery. `dataset_export.py` serves the
export dialog, and `dataset_download.py` the download of its result.
"""
