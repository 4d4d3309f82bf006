"""Support for the homes and Dagster names of earlier releases.

Most of the package serves *legacy* homes: those that release 0.1.0 wrote. Their fingerprints cover other
settings than the current ones, so their outputs cannot be located in the usual way. `first_release/` finds
those outputs, and is private to this package. The rest of nextscale calls the following modules:

- `legacy_recipe` and `legacy_home` are below `Project` and `Locator`. `assets/home/` calls them to keep the
  legacy recipe, and to find the legacy outputs that a recipe can still use.
- `legacy_outputs` is above `Locator`. The build step, the planner, the history and lineage ask it whether an
  output needs special treatment.
- `legacy_causes` and `legacy_repeats` give `assets/home/history/` its explanations of such outputs.
- `record_names` translates the names of records for lineage.
- `old_checks` gives the build step the checks that were renamed.
- `lost_packs` and `text_tokenizers` recognise trainings that a fault of release 0.1.1 affected, for `run`,
  `status` and the check of models.
"""
