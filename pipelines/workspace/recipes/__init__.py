"""Resolve the recipe that a command uses, from its file, its base model, its fit and the user's settings.

Read `fit.py` first. It takes the layers that `drafting.py` collects, adds those of the fit, and lets
`recipe_draft.py` merge and validate them. `recipe_report.py` explains the result.
"""
