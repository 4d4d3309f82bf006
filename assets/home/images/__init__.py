"""This package manages the images that a home's outputs share; see docs/architecture.md#shared-images.

`sharing.py` chooses the outputs that a job may refer to. `references.py` finds the tars that are in use, and
`contents.py` lists what tars hold. `moving.py` moves tars, with `renaming.py` on disks without hard links.
`dropping.py` deletes images, and `restoring.py` detects and repairs damage.
"""
