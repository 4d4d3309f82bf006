"""Implement `nextscale adopt`, which makes a model current, and its settings those of the project."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from nextscale.infra.system.terminal_text import escape_controls, printable
from nextscale.pipelines.cli.arguments.options import HomeOption


def adopt(
    model: Annotated[
        str, typer.Argument(help="The model, by its name in `nextscale models`.", metavar="MODEL")
    ],
    home: HomeOption = None,
    keep_settings: Annotated[
        bool, typer.Option("--keep-settings", help="Only make the model current, and change no setting.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show the settings that would change.")
    ] = False,
) -> None:
    """Make a model current, and the recipe that trained it the home's recipe, for example after a sweep.

    `generate`, `serve` and `export` then use that model, or a later stage that was trained from it, until the
    recipe trains a new one. Nothing is trained or deleted: `nextscale run` trains the later stages, and
    adopting the previous model goes back.

    Examples:

    - `nextscale run --recipe demo --set stages.sft.learning_rate=1e-4 --experiment --name low-rate`
    - `nextscale adopt low-rate`
    - `nextscale adopt low-rate --keep-settings`: use the model, but go on with the home's own settings
    """
    from nextscale.assets.home.failed_checks import read_failed_checks
    from nextscale.pipelines.api.adoption import adopt_model
    from nextscale.pipelines.api.console import stdout_to_stderr
    from nextscale.pipelines.api.suggested_commands import command
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.models.comparison import format_yaml
    from nextscale.pipelines.workspace.models.current import find_current_model
    from nextscale.pipelines.workspace.models.resolve import find_stored, stored_models

    stored = find_stored(model, home, None, finished=False)
    for check, why in read_failed_checks(stored.workspace.home).get(stored.place.folder, {}).items():
        print(printable(f"warning: {stored.title} has failed the check {check}: {why}"), file=sys.stderr)
    with stdout_to_stderr():
        changes = adopt_model(stored, keep_settings, dry_run)
    for key, value in changes.items():
        print(escape_controls(f"{key}: {format_yaml(value)}"))
    if dry_run:
        print(f"settings that would change: {len(changes)}")
        return
    workspace = resume(stored.workspace.home)
    models = stored_models(workspace)
    if keep_settings:
        print("the home's settings are unchanged")
    elif not any(one.stored.is_current and one.place.folder == stored.place.folder for one in models):
        print(printable(f"{stored.title} stays stale, because its data has changed since it was trained"))
    elif not changes:
        print(printable(f"{stored.title} has the home's settings already"))
    if current := find_current_model(models):
        print(printable(f"current model: {current.title}"))
    trained = {one.stage for one in models if one.stored.is_current and one.place.manifest}
    if left := [stage for stage in workspace.recipe.trainings if stage not in trained]:
        print(printable(f"to train {', '.join(left)} with these settings: {command(workspace.home, 'run')}"))
