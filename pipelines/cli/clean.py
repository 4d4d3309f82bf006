"""Implement `nextscale clean`, which shows a home's disk usage and removes the outputs that nothing needs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.options import HomeOption, ask_confirmation

if TYPE_CHECKING:
    from nextscale.pipelines.workspace.cleanup.cleaning import CleaningPlan
    from nextscale.pipelines.workspace.home import Workspace
    from nextscale.pipelines.workspace.models.stored_model import StoredModel


def clean(
    models: Annotated[
        list[str] | None,
        typer.Argument(help="Models to remove, by their names in `nextscale models`.", metavar="[MODEL]..."),
    ] = None,
    stale: Annotated[
        bool,
        typer.Option(
            "--stale",
            help="Also remove the models of earlier recipes, except pinned models, the best "
            "of each group of comparable trainings, and the winner of each sweep.",
        ),
    ] = False,
    checkpoints: Annotated[
        bool,
        typer.Option(
            "--checkpoints",
            help="Also remove the checkpoints of finished trainings. Their final weights are kept, but "
            "the trainings can no longer be continued.",
        ),
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be removed.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    home: HomeOption = None,
    prune_images: Annotated[
        bool,
        typer.Option(
            "--prune-images",
            help="Let earlier models, except pinned models, give up the images that have left the dataset. "
            "The models keep their lineage and their texts.",
        ),
    ] = False,
    compact: Annotated[
        bool,
        typer.Option(
            "--compact",
            help="Rewrite every shared tar with an unused image, not only the mostly unused tars.",
        ),
    ] = False,
    delete_last_copies: Annotated[
        list[str] | None,
        typer.Option(
            "--delete-last-copies",
            help="Also remove the unneeded records of this source, although it cannot be read now "
            "and the home may have their last copies. Name the source's folder. Can be repeated.",
            metavar="SOURCE",
        ),
    ] = None,
) -> None:
    """Show a home's disk usage, and delete the outputs that nothing needs, after confirmation.

    The command keeps every output that the current recipe uses. It also keeps every model that you do not
    name, with its tokenizer, its evaluations, the models that it started from, and the data that `trace`
    needs. A model that `nextscale label --pin` has pinned is never removed, and neither are its checkpoints.
    Images that outputs share stay as long as any kept output uses them. The latents that a GPU has cached are
    removed, and so are the imported records of files that have changed, and the Dagster runs of removed
    outputs.

    While a source cannot be read, as on an unplugged disk, the home keeps its last copy of each of that
    source's records, with every option except `--delete-last-copies`.

    A removed model no longer appears in any record's lineage, even if you have exported it. If the command is
    interrupted, run it again.

    Examples:

    - `nextscale clean`: remove the stale outputs that no model was trained on
    - `nextscale clean finetune/4f0c2a19`: also remove this model, and the outputs that only it needs
    - `nextscale clean --prune-images`: keep all models, but only the images of the current dataset
    - `nextscale clean --stale --checkpoints --compact`: free as much space as possible
    """
    from nextscale.assets.home.images import moving
    from nextscale.pipelines.workspace.cleanup import disk_usage
    from nextscale.pipelines.workspace.cleanup.cleaning import plan_cleaning
    from nextscale.pipelines.workspace.home import resume

    workspace = resume(home)
    named = _choose_models(workspace, models or ())

    def survey() -> CleaningPlan:
        if not dry_run:
            disk_usage.require_idle(workspace)
        return plan_cleaning(
            resume(home),
            named,
            stale=stale,
            checkpoints=checkpoints,
            prune=prune_images,
            compact=compact,
            given_up=delete_last_copies or (),
        )

    shown = None
    if dry_run or not yes:
        _show(workspace.home, shown := survey())
        if dry_run or not (shown.is_empty or ask_confirmation("Remove them?", "clean")):
            return
    workspace.require_writable()
    # A run that starts after the survey waits for this lock.
    with moving.lock_images(workspace.home):
        plan = survey()
        if shown is None:
            _show(workspace.home, plan)
        elif (plan.folders, plan.pruning, plan.unreadable) != (
            shown.folders,
            shown.pruning,
            shown.unreadable,
        ):
            raise UserError(
                "the home has changed since the list was made", workspace.home, "Run the command again"
            )
        if stale:
            _pin_best(workspace.home, plan.models, plan.folders)
        failure = plan.apply()
        _trim_history(workspace)
    if failure:
        print(
            "removed what nothing needs, but the disk has no room to rewrite some shared tars. Free the size "
            "of one tar, and run the command again"
        )
    elif not plan.is_empty:
        print(f"removed {_size(plan.freed)}")


def _trim_history(workspace: Workspace) -> None:
    from sqlalchemy.exc import OperationalError

    from nextscale.pipelines.workspace.cleanup.dagster_history import trim_history

    try:
        with workspace.open_instance() as instance:
            freed = trim_history(workspace.project(), instance)
    except OSError, OperationalError, UserError:
        print("Dagster's history could not be written, so a later `nextscale clean` will trim it")
    else:
        if freed >= 1e6:
            print(f"trimmed Dagster's history by {_size(freed)}")


def _choose_models(workspace: Workspace, names: Sequence[str]) -> list[StoredModel]:
    from nextscale.pipelines.workspace.models.resolve import choose_model

    named = [choose_model(workspace, name, None, finished=False) for name in names]
    if whole := next((one for one in named if one.step), None):
        raise UserError(
            "is a checkpoint, not a model", whole.name, "Use --checkpoints, or leave out the step"
        )
    if pinned := next((one for one in named if one.label.pinned), None):
        raise UserError("is pinned", pinned.title, f"Unpin it first: nextscale label {pinned.name} --unpin")
    return named


def _pin_best(home: str, models: Sequence[StoredModel], folders: Collection[str]) -> None:
    """Pin the stale models that are kept as the best, but will not count as best without their rivals."""
    from nextscale.pipelines.workspace.models.experiments import find_winners

    staying = [one for one in models if one.place.folder not in folders]
    alone = find_winners(home, models) - find_winners(home, staying)
    for model in staying:
        if model.place.folder in alone and not (model.stored.is_current or model.label.pinned):
            model.relabel(pinned=True)
            print(f"pinned {model.name}, which has the lowest held-out loss of its group")


def _show(home: str, plan: CleaningPlan) -> None:
    from rich.markup import escape

    from nextscale.pipelines.api.console import make_console, start_table
    from nextscale.pipelines.workspace.models.current import find_current_model
    from nextscale.pipelines.workspace.models.experiments import find_winners

    models, usage, folders, images = plan.models, plan.usage, plan.folders, plan.images
    table = start_table(("output", "state"), ("size", "in checkpoints", "to remove"))
    rows: dict[tuple[str, str], list[str]] = defaultdict(list)
    best, current = find_winners(home, models), find_current_model(models)
    for model in models:
        state = "current" if model is current else "fresh" if model.stored.is_current else "stale"
        state = "best" if model.place.folder in best else state
        rows[model.title, "pinned" if model.label.pinned else state].append(model.place.folder)
    for folder in sorted(usage.outputs.keys() - {model.place.folder for model in models}):
        area, name, *_ = folder.removeprefix(f"{home}/").split("/")
        state = "stale" if folder in folders else "last copy" if folder in plan.last_copies else "needed"
        rows[f"{area}/{name}" if area == "checkpoints" else area, state].append(folder)
    for (name, state), some in rows.items():
        going = [one for one in folders if any(f"{one}/".startswith(f"{output}/") for output in some)]
        sizes = usage.of(some), sum(map(usage.of_checkpoints, some)), plan.measure_freed(going)
        table.add_row(escape(name), state, *(_size(one) if one else "" for one in sizes))
    if images.outside_outputs or images.freed_elsewhere:
        sizes = images.outside_outputs, 0, plan.freed - plan.measure_freed(folders)
        table.add_row("images", "shared", *(_size(one) if one else "" for one in sizes))
    make_console().print(table)
    if images.stored:
        print(
            f"curated tars: {_size(images.stored)} stored, {_size(images.shared)} shared by reference, "
            f"{_size(images.reclaimable)} reclaimable"
        )
    if plan.unfinished:
        print(f"curated data and tokens stay until {plan.unfinished} is finished; its job may be running")
    for source in plan.unreadable:
        print(f"{source.describe()}, so the home keeps the last copies of its records")
        print(f"to remove them anyway, add: {source.format_options()}")
    if plan.pruning[0]:
        print(f"outputs that give up the images that have left the dataset: {len(plan.pruning[0]):,}")
    total = _size(usage.of(usage.outputs) + images.outside_outputs)
    print(f"all {total} are needed" if plan.is_empty else f"{_size(plan.freed)} of {total} can be removed")
    if any(state == "stale" and some[0] not in folders for (_, state), some in rows.items()):
        print("to remove more: name stale models, or add --stale or --checkpoints")


def _size(count: int) -> str:
    from rich.filesize import decimal

    return decimal(count)
