"""Search a home's images and replace text in its records, for the command line and the Python API."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.pipelines.api.views import make_view
from nextscale.pipelines.pages.data.data_filters import parse_number
from nextscale.pipelines.pages.data.gallery_view import open_view
from nextscale.pipelines.pages.data.record_texts import Replacement, build_targets
from nextscale.pipelines.workspace.data.embeddings import compute_embeddings, list_embeddings, rank_images
from nextscale.pipelines.workspace.home import Workspace


def search_images(
    workspace: Workspace,
    family: str,
    text: str,
    count: int,
    cutoff: float | str | None,
    where: Mapping[str, object],
) -> list[tuple[str, float]]:
    """Return the names and similarities of the images that fit a text best, among the matches of `where`.

    The images are embedded first if necessary. The `cutoff` is a number, `auto` or None.

    Raises:
        UserError: an argument is invalid, or the encoder is not available.
    """
    if count < 1 or not text.strip():
        raise UserError("a search needs a text, and at least one image to return")
    lowest = None if cutoff in (None, "auto") else parse_number("cutoff", str(cutoff))
    project, places, among = workspace.project(), workspace.places(), None
    if where:
        with open_view(workspace, family, where) as view:
            among = view.list_names()
    if not any(one.encoder for one in list_embeddings(project, places, family)):
        with make_view() as progress:
            compute_embeddings(project, places, family, progress.watch("search", None))
    embeddings = next(one for one in list_embeddings(project, places, family) if one.encoder)
    lowest = embeddings.text_cutoff if cutoff == "auto" else lowest
    ranked = rank_images(embeddings.iter_tables(), embeddings.embed_text(text), count, among)
    return [pair for pair in ranked if lowest is None or pair[1] >= lowest]


def replace_text(
    workspace: Workspace, family: str, replacement: Replacement, where: Mapping[str, object], dry_run: bool
) -> list[dict[str, Any]]:
    """Add a pending correction that replaces a phrase in the matches of `where`, and return the changes.

    Raises:
        UserError: a filter is invalid, too many records match, or a text would become empty.
    """
    with open_view(workspace, family, where) as view:
        changes = replacement.list_changes(view, view.read_matches())
        if (targets := build_targets(changes)) and not dry_run:
            view.log.add(family, [("text", targets)])
    return [
        {"record": one.record.row["source"], "segment": one.segment, "old": one.old, "new": one.new}
        for one in changes
    ]
