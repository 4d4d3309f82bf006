"""Resolve the recipe that a command uses, from its file, its base model, its fit and the user's settings.

A value comes from the last of these that sets it: the defaults, the shipped recipe, its fit, the user's file,
and `--set`. The *fit* adapts a recipe to the machines and the data. Its image size and its rules are chosen
once and stored in the home, so new images, another machine or a later release do not change them.

Read `fit.py` first. It runs these steps in a row:

1. `drafting.py` reads the recipe's files and the home's layers into a `Draft`.
2. `gathering.py` measures the machines, the data and the base model, and returns `Facts`.
3. `resolving.py` turns the draft and the facts into a recipe. It reads no file and asks no machine.
4. `anchoring.py` makes the recipe's paths absolute, and `Workspace.keep_recipe` stores the result.
"""
