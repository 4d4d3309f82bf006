"""Implement `nextscale continue`, which resumes a training or trains a finished model for more steps."""

from __future__ import annotations

import time
from typing import Annotated

import typer

from nextscale.pipelines.cli.arguments.options import HomeOption, StageOption
from nextscale.pipelines.cli.run import AdoptOption, ExperimentOption


def continue_training(
    steps: Annotated[
        int, typer.Option(min=0, max=10**9, help="Steps to add. With 0, only resume an unfinished training.")
    ] = 0,
    model: Annotated[
        str | None,
        typer.Option(
            help="Model to continue, by its name in `nextscale models`. "
            "Default: the last model of the home's recipe."
        ),
    ] = None,
    stage: StageOption = None,
    home: HomeOption = None,
    experiment: ExperimentOption = False,
    adopt: AdoptOption = False,
    name: Annotated[str, typer.Option(help="A name for the longer model.", show_default=False)] = "",
    note: Annotated[str, typer.Option(help="A note on the longer model.", show_default=False)] = "",
    skip_evaluation: Annotated[
        bool, typer.Option("--skip-evaluation", help="Only train, without the stage's evaluations.")
    ] = False,
) -> None:
    """Train a model for more steps, from its last checkpoint and with its optimizer state.

    If the learning rate has decayed, it warms up and decays again over the added steps. The model's recipe,
    with the new number of steps, becomes the home's current recipe. The original model is kept. If the
    command is interrupted after a checkpoint, run it again without `--steps`.

    A stopped training goes on as it was launched: with the same `--select`, `--name`, `--note`,
    `--experiment` and `--adopt`.

    If the data has changed, the command packs it as it is now, lists the changes, and goes on with it. It
    never trains from step 1: if it cannot go on, it says why.

    Examples:

    - `nextscale continue --steps 500`
    - `nextscale continue --model finetune/4f0c2a19`: resume a stopped training of an earlier recipe
    """
    from nextscale.pipelines.api.console import stdout_to_stderr
    from nextscale.pipelines.api.continuation import continue_model, find_last_own_model
    from nextscale.pipelines.cli.formatting.summary import print_summary
    from nextscale.pipelines.workspace.home import resume
    from nextscale.pipelines.workspace.models.resolve import find_stored

    began = time.monotonic()
    stored = None if model or stage else find_last_own_model(resume(home))
    with stdout_to_stderr():
        made = continue_model(
            stored or find_stored(model, home, stage, finished=False),
            steps,
            experiment,
            adopt,
            name,
            note,
            not skip_evaluation,
        )
    print_summary(made, time.monotonic() - began, False)
    made.require_whole()
