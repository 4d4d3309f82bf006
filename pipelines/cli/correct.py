"""Implement `nextscale correct`, which imports, lists, undoes and applies corrections."""

from __future__ import annotations

import shlex
import sys
from typing import Annotated

import typer

from nextscale.pipelines.cli.options import HomeOption


def correct(
    table: Annotated[
        str | None, typer.Argument(help="A CSV, JSON or Parquet file of corrections.", metavar="[TABLE]")
    ] = None,
    family: Annotated[
        str, typer.Option("--family", metavar="FAMILY", help="Family of the table's records.")
    ] = "t2i",
    undo: Annotated[
        int | None, typer.Option(metavar="NUMBER", help="Undo the correction with this number.")
    ] = None,
    apply: Annotated[
        bool, typer.Option("--apply", help="Apply all pending corrections, so that the next run uses them.")
    ] = False,
    home: HomeOption = None,
) -> None:
    """Reject records, keep them against a filter, or change their texts. Without arguments, list corrections.

    The table's column `record` has a record's name or sample id. `action` is `reject`, `keep`, or `reset`,
    which removes the record's corrections. `text` is its new text. If a document has several texts, `segment`
    says which one, counted from 0. If any row is invalid, nothing is added. Your data is never changed.

    Corrections stay pending until they are applied, here or in the web UI.

    Examples:

    - `nextscale correct labels.csv --apply`, and then `nextscale run`
    - `nextscale correct ratings.jsonl --family edit`
    - `nextscale correct --undo 3 --apply`
    """
    from nextscale.assets.home.corrections import read_corrections, undo_action
    from nextscale.pipelines.workspace import corrections
    from nextscale.pipelines.workspace.correction_tables import import_corrections, read_correction_table
    from nextscale.pipelines.workspace.correction_warnings import read_correction_warnings
    from nextscale.pipelines.workspace.home import resume

    workspace = resume(home)
    if table is not None:
        import_corrections(workspace, family, read_correction_table(table))
    if undo is not None:
        undo_action(workspace.home, undo)
    affected = corrections.list_affected_assets(workspace)
    if apply:
        corrections.apply_corrections(workspace)
    actions = read_corrections(workspace.home).actions
    for action in actions:
        print(f"{action.number:>4}  {action.state:<7}  {action.description}")
    if not actions:
        print("this home has no corrections")
    for line in read_correction_warnings(workspace):
        print(f"warning: {line}", file=sys.stderr)
    if affected:
        command = "run" if apply else "correct --apply"
        print(f"to be built again: {', '.join(affected)}")
        print(f"next: nextscale {command} --home {shlex.quote(workspace.home)}")
