"""Bring the homes and recipes of earlier releases to the current format. Skip this on a first reading.

No other package knows those releases, apart from the readers of versioned files. Two functions are called
from outside:

- `home.migrate_home` runs when a home is opened. It calls the steps in `stored_recipes`, `first_release`,
  `corrections` and `unsafe_defaults`, and `commit` then stores their files all at once.
- `recipe_formats.convert_recipe` runs when a recipe's file is loaded.
"""
