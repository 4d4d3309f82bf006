"""Plug-ins: the user's own functions and classes, which a recipe names by `target`.

`settings` is their section of a recipe. `_source` finds and hashes their files without importing them, and
`_archive` takes the files to other machines. `_host` runs a plug-in in a process of its own, `_child`.
"""
