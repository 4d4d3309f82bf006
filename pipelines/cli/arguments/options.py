"""Declare the options that several commands share, with their help texts."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.model.exports.shipped_models import shipped_models

HomeOption = Annotated[
    str | None,
    typer.Option(
        "--home",
        help="Folder or `s3://bucket/prefix` that stores all results. "
        "Default: `$NEXTSCALE_HOME`, else `./.nextscale`.",
        metavar="HOME",
    ),
]

RecipeOption = Annotated[
    str | None,
    typer.Option(
        "--recipe",
        help="A YAML file, the name of a shipped recipe, such as `folder`, or the id of a recipe in the "
        "home's history. Default: the recipe that the home ran last.",
        metavar="RECIPE",
    ),
]

SetOption = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        help="Change one recipe setting by its dotted key, such as `evaluation.samples_per_prompt=8`. "
        "Repeatable; values are YAML.",
        metavar="KEY=VALUE",
    ),
]

UnsetOption = Annotated[
    list[str] | None,
    typer.Option(
        "--unset",
        help="Take back an earlier `--set` of this key, or of all keys in this section. Repeatable.",
        metavar="KEY",
    ),
]

FitOption = Annotated[
    str | None,
    typer.Option(
        "--fit",
        help="Image size in pixels, among the recipe's `fit.pixels`: `128` or `256` for `unified` and "
        "`photos`, and `64` to `1024` for `nextflow`. `auto` chooses the size for your images and machine, "
        "and `off` applies no rule of the fit. "
        "Default: the home's earlier choice, or `auto` in a new home.",
        metavar="SIZE",
    ),
]

JsonOption = Annotated[bool, typer.Option("--json", help="Print one JSON object instead of a table.")]

ModelOption = Annotated[
    str | None,
    typer.Option(
        "--model",
        metavar="MODEL",
        help="Model to use: a name from `nextscale models`, optionally with `@STEP` or `@best`; "
        "a folder that `nextscale export` wrote; or a model that comes with nextscale: "
        f"{', '.join(f'`{name}`' for name in shipped_models())}.",
    ),
]

StageOption = Annotated[
    str | None,
    typer.Option("--stage", help="Training stage whose model to use. Default: that of the current model."),
]


def require_family(family: str | None) -> None:
    """Raise a `UserError` if the value of `--family` is not a family that has a source."""
    if family is not None and family not in SOURCE_SPECS:
        raise UserError(f"there is no family {family!r}", "--family", f"Use {', '.join(SOURCE_SPECS)}")


def ask_confirmation(question: str, command: str, as_json: bool = False) -> bool:
    """Ask the user a yes/no question on the terminal, and return the answer.

    Raises:
        UserError: there is no terminal, or the output is JSON. The message suggests `--yes`.
    """
    if as_json or not sys.stdin.isatty():
        raise UserError("cannot ask for confirmation", command, "Add --yes, or --dry-run to only list")
    return typer.confirm(question)


WhereOption = Annotated[
    list[str] | None,
    typer.Option(
        "--where",
        metavar="NAME=VALUE",
        help="A filter of the gallery that the records must match, such as `topic=cats`, `words=red` or "
        "`status=kept`. Can be repeated.",
    ),
]


def parse_where(filters: list[str] | None) -> dict[str, str]:
    """Convert the values of `--where` to a dict, and raise a `UserError` if one is malformed or repeated."""
    found: dict[str, str] = {}
    for name, equals, value in (one.partition("=") for one in filters or ()):
        if not equals or name in found:
            raise UserError(
                f"{name!r} needs exactly one value", "--where", "Write NAME=VALUE, as in topic=cats"
            )
        found[name] = value
    return found


FolderArgument = Annotated[
    str | None,
    typer.Argument(
        help="A folder of data, on disk or in a bucket. Its contents choose the recipe and the sources.",
        metavar="[FOLDER]",
        show_default=False,
    ),
]
FolderFamilyOption = Annotated[
    str | None,
    typer.Option(
        "--family",
        metavar="FAMILY",
        help="Read the folder as one dataset of this family, such as `t2i` (photos) or `subject`.",
    ),
]


def apply_folder(
    folder: str | None, family: str | None, recipe: str | None, home: str | None, settings: list[str] | None
) -> tuple[str | None, list[str]]:
    """Return the recipe and the settings for a command's folder, or the command's own if it has no folder.

    Raises:
        UserError: the family is unknown or has no folder, or the folder holds no usable data.
    """
    require_family(family)
    if folder is not None:
        from nextscale.jobs.recipe.merge import Override
        from nextscale.pipelines.cli.arguments.run_folder import plan_folder_run

        own = settings or []
        recipe, every = plan_folder_run(folder, family, recipe, home, own)
        return recipe, [*Override.of(every[: len(every) - len(own)], f"the folder {folder}"), *own]
    if family:
        raise UserError(
            "needs a folder", "--family", f"Name one, as in: nextscale run ./data --family {family}"
        )
    return recipe, settings or []
