"""Map the names that jobs had in earlier releases to their current names.

A job's name outlives the code that wrote it: it is in Dagster's history, and in the command line of each job
that was submitted to a Ray cluster.
"""

from nextscale._old_names import resolve_current_name

_RENAMED_MODULES = {
    "_cards.run": "data_cards.run",
    "benchmarks._canvas.make": "benchmarks.editcanvas.make",
    "benchmarks._overlap.index": "benchmarks.decontamination.index",
    "benchmarks._overlap.run": "benchmarks.decontamination.run",
    "curate.edit._in_context": "curate.edit.in_context",
    "evaluate._in_context": "evaluate.in_context",
    "evaluate._metrics": "evaluate.metrics_job",
    "extract._find_used": "extract.find_used",
    "fetch._import": "fetch.import_plugin",
    "tokenizer._copy": "tokenizer.copy_stage",
    "tokenizer._pretrained": "tokenizer.pretrained",
}
"""The name that each renamed job module had in release 0.4.0, keyed by its name up to release 0.3.0.

Both names are relative to `nextscale.jobs`. Later moves are in `moved.json`, so this table never grows.
"""


def resolve_job_module(module: str) -> str:
    """Return the current name of a job's module, given its full name in any release."""
    name = module.removeprefix("nextscale.jobs.")
    return resolve_current_name(f"jobs.{_RENAMED_MODULES.get(name, name)}")
