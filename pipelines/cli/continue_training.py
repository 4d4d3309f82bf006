"""Implement `nextscale continue`, which resumes a training or trains a finished model for more steps."""

from __future__ import annotations

from typing import Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.options import HomeOption, StageOption
from nextscale.pipelines.cli.run import AdoptOption, ExperimentOption, run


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
) -> None:
    """Train a model for more steps, from its last checkpoint and with its optimizer state.

    If the learning rate has decayed, it warms up and decays again over the added steps. The model's recipe,
    with the new number of steps, becomes the home's current recipe. The original model is kept. If the
    command is interrupted, run it again without `--steps`.

    Examples:

    - `nextscale continue --steps 500`
    - `nextscale continue --model finetune/4f0c2a19`: resume a stopped training of an earlier recipe
    """
    from nextscale.pipelines.workspace.drafting import adopt_recipe
    from nextscale.pipelines.workspace.resolve import find_stored
    from nextscale.pipelines.workspace.retrain import archive_recipe, prepare_continuation, selection_of

    stored = find_stored(model, home, stage, finished=False)
    if stored.step:
        fix = f"To go on from this checkpoint: nextscale run --set stages.{stored.stage}.start_from={model}"
        raise UserError("only the end of a training can be continued", "--model", fix)
    workspace = prepare_continuation(stored, steps)
    home, select = workspace.home, selection_of(workspace.recipe, stored.stage)
    if experiment or adopt:
        run(archive_recipe(workspace), select=select, home=home, experiment=experiment, adopt=adopt)
    else:
        adopt_recipe(home, workspace.recipe, "nextscale continue")
        run(select=select, home=home)
