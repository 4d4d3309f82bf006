"""List the sources of a whole recipe, and find out how they have changed. Read `discover.py` first."""
