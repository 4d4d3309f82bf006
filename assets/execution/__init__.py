"""This package turns the `JobAsset` declarations into Dagster assets, and executes their steps and runs.

Read `build.py` first. It defines the *step* of every asset, which reuses a finished output or launches its
job, and then runs its checks. A *run* executes the steps of several assets for one partition, and a *pool*
limits how many runs execute at the same time.

`preflight.py` lists the checks of GPUs, models and plug-ins. The other modules report sources and progress to
Dagster, and clean up after killed or cancelled runs. Only `dagster_internals.py` imports Dagster's private
modules.
"""
