"""Plug-ins: the user's own functions and classes, which a recipe names by `target`.

`settings` is their section of a recipe. `source` finds and hashes their files without importing them, and
`archive` takes the files to other machines. `host` runs a plug-in in a process of its own, `child`.
"""
