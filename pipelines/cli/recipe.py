"""Implement `nextscale recipe`, which shows a recipe's values and where each came from."""

from __future__ import annotations

import json
import os
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from nextscale.infra.system.terminal_text import escape_controls, printable
from nextscale.pipelines.cli.arguments.options import (
    FitOption,
    FolderArgument,
    FolderFamilyOption,
    HomeOption,
    JsonOption,
    RecipeOption,
    SetOption,
    UnsetOption,
    apply_folder,
)


def recipe(
    key: Annotated[
        str | None,
        typer.Argument(help="Show this key or section alone, including its defaults.", metavar="[KEY]"),
    ] = None,
    folder: FolderArgument = None,
    name: RecipeOption = None,
    settings: SetOption = None,
    unset: UnsetOption = None,
    fit: FitOption = None,
    home: HomeOption = None,
    out: Annotated[
        Path | None,
        typer.Option(
            "--out",
            "-o",
            help="Write a short recipe file with these values, which builds the same outputs in a new home.",
            metavar="FILE",
        ),
    ] = None,
    as_json: JsonOption = False,
    family: FolderFamilyOption = None,
) -> None:
    """Show the values of a recipe that differ from the defaults, and where each came from.

    A value comes from the last of these that sets it: the defaults, the shipped or included recipe, its fit
    to your machine and data, your own file, and `--set`. The command shows what `nextscale run` would use
    with the same folder and options, and changes nothing in the home.

    Examples:

    - `nextscale recipe`: the home's recipe
    - `nextscale recipe ./data`, or `nextscale recipe ./data stages`: what `nextscale run ./data` would use
    - `nextscale recipe stages.pretrain.readings --recipe photos`
    - `nextscale recipe model --recipe photos --set model.preset=small`
    - `nextscale recipe -o mine.yaml`
    """
    from nextscale.infra.errors import UserError
    from nextscale.jobs.recipe import Recipe
    from nextscale.pipelines.workspace.recipes.recipe_report import explain_recipe, write_short_recipe

    if key and ("/" in key or (os.path.isdir(key) and key.partition(".")[0] not in Recipe.model_fields)):
        folder, key = key, folder
    if out and key:
        raise UserError("writes the whole recipe", "--out", f"Leave out {key}")
    name, all_settings = apply_folder(folder, family, name, home, settings)
    report = explain_recipe(home, name, all_settings, fit, unset or (), key)
    if out:
        write_short_recipe(report.workspace, out)
    if as_json:
        about = {"home": report.workspace.home, "recipe": report.workspace.recipe.name, "notes": report.notes}
        print(json.dumps(about | {"values": [asdict(one) for one in report.values]}))
        return
    if out:
        print(printable(str(out)))
    else:
        _print_values(
            [(one.key, json.dumps(one.value, ensure_ascii=False), one.origin) for one in report.values]
        )
    for line in report.notes:
        print(printable(line), file=sys.stderr)
    if (settings or unset or fit) and not out:
        print("nothing was stored: `nextscale run` with the same options applies them", file=sys.stderr)


def _print_values(rows: list[tuple[str, str, str]]) -> None:
    """Print a line for each value. A long value is never cut or wrapped, so that `grep` finds it whole."""
    settings = [escape_controls(f"{key}={value}") for key, value, _ in rows]
    width = max((len(one) for one in settings if len(one) <= 60), default=0)
    for setting, (_, _, origin) in zip(settings, rows, strict=True):
        print(f"{setting:<{width}}  # {printable(origin)}")
