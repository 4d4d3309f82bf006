"""Implement `nextscale search`, which finds a source's images by a description of their content."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from nextscale.infra.system.terminal_text import printable
from nextscale.pipelines.cli.arguments.options import HomeOption, WhereOption, parse_where


def search(
    text: Annotated[str, typer.Argument(help="What the images should show.", metavar="[TEXT]")] = "",
    family: Annotated[
        str,
        typer.Option("--family", metavar="FAMILY", help="Family of the images: t2i, subject or thinking."),
    ] = "t2i",
    count: Annotated[int, typer.Option("--n", min=1, help="Number of images to list.")] = 10,
    home: HomeOption = None,
    where: WhereOption = None,
    cutoff: Annotated[
        str | None,
        typer.Option(
            metavar="NUMBER|auto", help="Lowest similarity to list. `auto` is the gallery's cut-off."
        ),
    ] = None,
) -> None:
    """Find images by what they show, and print their similarity to the text and their names.

    If the recipe has no image-text encoder, the images are first embedded with SigLIP, which downloads about
    800 MB. Without a text, the command only computes these embeddings, which the web UI then uses too.

    Examples:

    - `nextscale search "a bee on a flower"`
    - `nextscale search "a statue" --n 30`
    - `nextscale search "a statue" --where status=kept --cutoff auto`
    """
    from nextscale.pipelines.api.views import make_view
    from nextscale.pipelines.datasets.queries import search_images
    from nextscale.pipelines.workspace.data.embeddings import compute_embeddings, list_embeddings
    from nextscale.pipelines.workspace.home import resume

    workspace, filters = resume(home), parse_where(where)
    if not text:
        project, places = workspace.project(), workspace.places()
        with make_view() as view:
            compute_embeddings(project, places, family, view.watch("search", None))
        embeddings = next(one for one in list_embeddings(project, places, family) if one.encoder)
        print(f"the {family} images can be searched with {embeddings.name}")
        return
    found = search_images(workspace, family, text, count, cutoff, filters)
    for name, similarity in found:
        print(f"{similarity:.3f}  {printable(name)}")
    if not found:
        print("no image passes the filters and the cut-off", file=sys.stderr)
