"""Decide which parts of a job's settings go into its fingerprint, the cache key of its output.

Start with `as_compared` in `places.py`. It identifies local files by their content and hub models by their
name, so that moving a project makes no output stale. `baseline.py` omits settings that have their first
default, whatever their default is now. `named_models.py` finds the settings that name a model, and
`pins.py` records a *pin*, the commit of a
hub model that a project keeps using.
"""
