"""This package supports the homes and Dagster names of earlier releases. Skip it on a first reading.

Most of the package serves *legacy* homes, which release 0.1.0 wrote. Their fingerprints cover different
settings, so their outputs cannot be located in the usual way. `first_release/` finds those outputs, and is
private to this package. A legacy output is *adopted* if the current recipe uses it instead of building its
own. A *stand-in* is a legacy output that also serves for a stage which that release did not have.

The rest of nextscale calls the following modules. Read `legacy_home` first.

- `legacy_recipe` and `legacy_home` are imported by `Project` and `Locator`. `assets/home/` calls them to keep
  the legacy recipe, and to find the legacy outputs that a recipe can still use.
- `legacy_outputs` builds on `Locator`. The build step, the planner, the history and lineage call it to learn
  whether an output needs special treatment.
- `legacy_causes` and `legacy_repeats` provide the explanations that `assets/home/history/` gives for legacy
  outputs.
- `record_names` translates the names of records for lineage.
- `correction_contents` lets the corrections of earlier releases follow their records, in the build step.
- `returned_records` finds forgotten records that earlier releases let back in. `status` calls it.
- `old_checks` lets the build step report renamed checks under their old names too.
- `lost_packs.py` and `text_tokenizers.py` recognise trainings that a bug in release 0.1.1 affected. `run`,
  `status` and the check of models call them.
"""
