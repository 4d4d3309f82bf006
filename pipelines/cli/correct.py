"""Implement `nextscale correct`, which imports, lists, undoes, redoes and applies corrections."""

from __future__ import annotations

import shlex
import sys
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.system.terminal_text import escape_controls, printable
from nextscale.pipelines.cli.arguments.options import HomeOption, WhereOption, parse_where

if TYPE_CHECKING:
    from nextscale.pipelines.workspace.home import Workspace


def correct(
    table: Annotated[
        str | None, typer.Argument(help="A CSV, JSON or Parquet file of corrections.", metavar="[TABLE]")
    ] = None,
    family: Annotated[str, typer.Option("--family", metavar="FAMILY", help="Family of the records.")] = "t2i",
    undo: Annotated[
        int | None, typer.Option(metavar="NUMBER", help="Undo the correction with this number.")
    ] = None,
    apply: Annotated[
        bool, typer.Option("--apply", help="Apply all pending corrections, so that the next run uses them.")
    ] = False,
    home: HomeOption = None,
    redo: Annotated[
        int | None, typer.Option(metavar="NUMBER", help="Redo the undone correction with this number.")
    ] = None,
    replace: Annotated[
        tuple[str, str] | None,
        typer.Option(metavar="OLD NEW", help="Replace a phrase in the records' texts."),
    ] = None,
    whole_words: Annotated[bool, typer.Option("--whole-words", help="Replace only whole words.")] = False,
    where: WhereOption = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show what `--replace` would change.")
    ] = False,
) -> None:
    """Reject records, keep them against a filter, or change their texts. Without arguments, list corrections.

    The table's column `record` has a record's name or sample id. `action` is `reject`, `keep`, or `reset`,
    which removes the record's corrections. `text` is its new text. If a document has several texts, `segment`
    says which one, counted from 0. `task` is the new task of an edit. If any row is invalid, nothing is
    added. Your data is never changed.

    Corrections stay pending until they are applied, here or in the web UI.

    Examples:

    - `nextscale correct labels.csv --apply`, and then `nextscale run`
    - `nextscale correct ratings.jsonl --family edit`
    - `nextscale correct --undo 3 --apply`
    - `nextscale correct --replace cat kitten --whole-words --where topic=pets --dry-run`
    """
    from nextscale.assets.home.corrections import undo_action
    from nextscale.pipelines.workspace.data import corrections
    from nextscale.pipelines.workspace.data.correction_tables import import_corrections, read_correction_table
    from nextscale.pipelines.workspace.home import resume

    if not replace and (whole_words or where or dry_run):
        raise UserError("--whole-words, --where and --dry-run need --replace", fix="Add --replace OLD NEW")
    workspace = resume(home)
    if replace:
        _replace_text(workspace, family, replace, whole_words, parse_where(where), dry_run)
    if dry_run:
        return
    if table is not None:
        import_corrections(workspace, family, read_correction_table(table))
    if undo is not None:
        print(f"undone: {printable(undo_action(workspace.home, undo).title)}", file=sys.stderr)
    if redo is not None:
        print(f"redone: {printable(undo_action(workspace.home, redo, is_redo=True).title)}", file=sys.stderr)
    affected = corrections.list_affected_assets(workspace)
    if apply:
        corrections.apply_corrections(workspace)
    _print_corrections(workspace)
    if affected:
        command = "run" if apply else "correct --apply"
        print(f"to be built again: {', '.join(affected)}")
        print(f"next: nextscale {command} --home {shlex.quote(workspace.home)}")


def _replace_text(
    workspace: Workspace,
    family: str,
    phrases: tuple[str, str],
    whole_words: bool,
    where: dict[str, str],
    dry_run: bool,
) -> None:
    from nextscale.pipelines.datasets.queries import replace_text
    from nextscale.pipelines.pages.data.record_texts import Replacement

    changes = replace_text(workspace, family, Replacement(*phrases, whole_words), where, dry_run)
    for one in changes:
        print(escape_controls("{record}: {old} -> {new}".format(**one)))
    print(f"texts {'that would change' if dry_run else 'changed'}: {len(changes):,}")


def _print_corrections(workspace: Workspace) -> None:
    from nextscale.assets.home.corrections import read_corrections
    from nextscale.pipelines.workspace.data.correction_warnings import read_correction_warnings

    log = read_corrections(workspace.home)
    for action in log.history:
        print(f"{action.number:>4}  {action.state:<7}  {action.description}")
    if not log.actions:
        print("this home has no corrections")
    for line in read_correction_warnings(workspace):
        print(f"warning: {line}", file=sys.stderr)
