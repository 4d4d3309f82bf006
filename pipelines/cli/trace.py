"""Implement `nextscale trace`, which shows the lineage of a record, a sample, a pack or a checkpoint."""

from __future__ import annotations

import json
import sys
from typing import Annotated

import typer

from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption

_WIDEST = 10_000
"""The console width in columns: so large that the terminal wraps long lines, instead of rich."""


def trace(
    what: Annotated[
        str,
        typer.Argument(
            help="A sample id (16 hex digits, or at least the first 6), a source record (the path or name of "
            "a file, with `#<member>` if it holds several), a pack (`packs/<stage>#<number>`), a "
            "checkpoint (`training/<stage>`), or a model's name from `nextscale models`.",
            metavar="ID",
        ),
    ],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the lineage of a record, a pack or a checkpoint.

    - For a sample or a record: what each stage decided and why, the documents made from it, their tokens, the
      packs that hold them, and how often each model read them, itself or through its base model.
    - For a pack: its documents and their sources.
    - For a checkpoint: the packs that it was trained on, and the checkpoints before and after it.

    Stale outputs are shown if a stored model was made from them, or if no other output has the record.

    Examples:

    - `nextscale trace 4f0c2a`: a sample, by the first digits of its id
    - `nextscale trace ./holiday/beach.jpg`: one of your files, for example to see why it was rejected
    - `nextscale trace packs/pretrain_256#12`: what a pack holds
    - `nextscale trace training/pretrain_256`: what a checkpoint was trained on
    - `nextscale trace 4f0c2a --json | jq '.documents[].packs'`: for scripts
    """
    from nextscale.assets.lineage.forget import checkpoints_before
    from nextscale.pipelines.api.console import make_console
    from nextscale.pipelines.cli.formatting.lineage import to_json, to_trees
    from nextscale.pipelines.workspace.data.correction_warnings import read_correction_warnings
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.lineage import trace_lineage
    from nextscale.pipelines.workspace.models.labels import read_labels

    workspace = resume(home)
    project = workspace.project()
    for line in read_correction_warnings(workspace):
        print(f"warning: {line}", file=sys.stderr)
    found = trace_lineage(workspace, what)
    forgotten = checkpoints_before(project)
    if as_json:
        print(json.dumps({"home": project.home} | to_json(found, forgotten)))
        return
    console = make_console()
    console.width = _WIDEST
    for tree in to_trees(found, forgotten, read_labels(project.home)):
        console.print(tree)
