"""The web UI that `nextscale up` serves: a FastAPI application with Jinja templates and htmx.

Read `app.py` first, which assembles the routes. `server.py` runs the application next to Dagster's UI, and
`site.py` has the state that all routes share. Each of the five *places* in the header has a package with its
routes and its `templates/`: `overview`, `data`, `training`, `generate` and `settings`. The names of templates
are unique across these packages. `common/` has the code that several places use. The scripts in `static/`
need no build step.

The package uses these terms:

- A *snapshot* is the state of all of a home's outputs at one moment.
- A *stage* is an asset together with its finished outputs.
- A *catalogue* is an output's Parquet table of records, with the status and measures of each.
- A *wall* is a gallery of records, and a *card* is one tile on it.
- A *facet* is a catalogue column with few values, by which a wall can be filtered.
- A *view* is the records of a stage that match the filters. Corrections and exports act on a view.
- A *sweep* is a set of trainings that one launch asks for, and a *request* is an entry in the queue.
- A *recount* is a trial run that counts duplicates and quotas under other thresholds.
"""
