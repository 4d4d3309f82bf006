"""This package finds the outputs that are missing or stale, and builds them in Dagster runs.

Read `status.py` first, which defines the states of an output. An output is *fresh* if it is up to date,
*stale* if its settings or inputs have changed, and *outdated* if older code built it but it is still used.
`plan.py` builds the outputs that are not usable, and `grouping.py` assigns their assets to Dagster jobs.
`backlog.py` finds the *backlog*: the work that remains before the packs contain all discovered data.
`what_if.py` runs simulations on existing outputs. `staleness_check.py` shows the states in Dagster.
"""
