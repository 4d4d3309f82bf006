"""Find, copy and run plug-ins: the user's own functions and classes that a recipe refers to.

A plug-in's *target* is its import path, such as `mine.py:name` or `my_package.module:name`. Read `settings`
first, which defines a plug-in's section of a recipe. `source` and `source_slice` find and hash the plug-in's
files without importing them, and `archive` copies the files to other machines. `host` runs a plug-in in a
separate process. That process runs `child`, and validates results with `return_values`. `trust` prevents a
home from elsewhere from running plug-ins that the user has never named.
"""
