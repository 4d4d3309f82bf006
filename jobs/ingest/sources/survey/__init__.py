"""This package inspects the files below a source, accounts for each of them, and suggests source settings.

Read `scan.py` first. It lists a source's folder (`tree.py`), runs the reader, and builds the *inventory*
(`uses.py`, `inventory.py`). The inventory marks each file as *read* if a shard holds it, as a *companion* if
it is used in another way, or as *ignored* with a reason.

`recognise.py` guesses what files contain from their names (`file_types.py`) and first rows (`contents.py`).
It knows the tables of published datasets (`presets.py`), guesses the roles of other tables' columns
(`roles.py`), and finds folders of edits by their names (`pair_folders.py`) or their content
(`pair_evidence.py`).

Its results are *finds*, which are sets of files with the same type and content. `advice.py` turns finds into
errors and warnings, and `proposal.py` turns them into a suggested source. A *setting* is a source together
with its key in the recipe (`setting.py`). `preview.py` samples a source's records. `coverage.py`
says which finds a source reads, according to its listing.

A *collection* is a folder whose subfolders are datasets of several families (`collection.py`). Each such
dataset is a *member* (`members.py`), and `folder_roles.py` interprets the names and sizes of the subfolders.
`reading.py` chooses the recipe and the settings that train on a folder, and `reading_report.py`
describes them.
"""
