"""This package finds the outputs in homes of release 0.1.0, whose fingerprints cover different settings.

It is private to `assets/compat`. Read `fingerprints.py` first, which locates the outputs of the recipe that
such a home stored. `settings.py` reproduces the settings that the release hashed. `adoption.py` decides which
old outputs are *adopted*, that is, reused for the current assets.
"""

VERSION = "0.1.0"
"""The value that replaces the job version for all outputs that release 0.1.0 built."""
