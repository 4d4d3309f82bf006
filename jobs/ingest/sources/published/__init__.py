"""This package reads the published datasets whose files a column mapping cannot describe.

Examples are an index of image folders, images in tars, and videos that are listed by their YouTube id. Any
other dataset needs only an entry in `survey/presets.py`.
"""
