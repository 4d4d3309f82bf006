"""Implement `nextscale label`, which gives a model a name, a note or a pin."""

from __future__ import annotations

from typing import Annotated

import typer

from nextscale.infra.system.terminal_text import printable
from nextscale.pipelines.cli.arguments.options import HomeOption


def label(
    model: Annotated[
        str, typer.Argument(help="The model, by its name in `nextscale models`.", metavar="MODEL")
    ],
    name: Annotated[
        str | None,
        typer.Option(help="A name that works wherever a model is named. An empty name removes it."),
    ] = None,
    note: Annotated[str | None, typer.Option(help="A note on the model. An empty note removes it.")] = None,
    pin: Annotated[
        bool | None,
        typer.Option(
            "--pin/--unpin",
            help="`nextscale clean` never removes a pinned model or its checkpoints.",
            show_default=False,
        ),
    ] = None,
    home: HomeOption = None,
) -> None:
    """Give a model a name or a note, or pin it. Without options, show its name, note and pin.

    To name a training when you launch it, use `nextscale run --name`.

    Examples:

    - `nextscale label finetune/4f0c2a19 --name low-rate --note "sharper than the default" --pin`
    - `nextscale generate "a red heart" --model low-rate@best`
    - `nextscale label low-rate --unpin`
    """
    from nextscale.pipelines.workspace.models.resolve import find_stored

    stored = find_stored(model, home, None, finished=False)
    found = stored.relabel(name, note, pin)
    named = f"is named {found.name}" if found.name else "has no name"
    print(printable(f"{stored.name} {named}, and is {'pinned' if found.pinned else 'not pinned'}"))
    for line in found.note.splitlines():
        print(printable(f"note: {line}"))
