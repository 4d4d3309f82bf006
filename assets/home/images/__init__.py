"""This package manages the images that a home's outputs share; see docs/architecture.md#shared-images.

`sharing.py` chooses the outputs that a job may refer to. `references.py` finds the tars that are in use,
`moving.py` moves, rewrites and deletes tars, and `restoring.py` detects and repairs damage.
"""
