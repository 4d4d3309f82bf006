"""Homes of release 0.1.0, whose fingerprints cover other settings than today's. Private to `assets/compat`.

`fingerprints` finds the outputs of the recipe that such a home stored. `adoption` decides which of them stand
for today's assets.
"""

VERSION = "0.1.0"
"""In place of a job's version, for everything that this release made."""
