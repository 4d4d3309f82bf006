"""This package reads sources of `kind: table`: tables in which the recipe names the role of each column.

A *role* is a part of a record, such as `before`, `after` or `instruction`. The roles of each family are the
classes of `columns` in `sources/settings.py`. Known datasets need no code here, because `survey/presets.py`
lists their mappings.

Read `reader.py` first, which lists and reads a source in three steps:

1. `sources/table_reader.py` reads the rows of any format in one form, and `cells.py` finds a column's value.
2. `drafts.py` turns a row into *drafts*, which are records whose images are not loaded yet.
   `sources/turns.py` parses the formats of dialogues.
3. `media.py` finds the files that the rows name. `views.py` separates images that are stored side by side.
"""
