"""List one source: split it into shards, and account for every file below its folder."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import is_pointer
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.names import CAPTIONS, split
from nextscale.jobs.ingest.sources.selection.listed import list_selected
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.advice import (
    explain_refusal,
    not_a_folder,
    require_records,
    warning,
)
from nextscale.jobs.ingest.sources.survey.inventory import InventoryEntry, Summary, summarise
from nextscale.jobs.ingest.sources.survey.leftovers import list_leftover_warnings
from nextscale.jobs.ingest.sources.survey.recognise import describe_reached_limits
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.survey.tree import Tree, list_tree
from nextscale.jobs.ingest.sources.survey.uses import Uses


@dataclass(frozen=True)
class Scan:
    """The result of listing a source: its shards, its inventory entries and their summary.

    The shards identify files by location, and the entries by name (see `places`).
    """

    shards: list[Shard]
    entries: list[InventoryEntry]
    summary: Summary
    splits: Mapping[str, str]
    """The use of each of the dataset's splits, by name; see `infra.outputs.splits`."""
    uses: Uses

    @cached_property
    def used(self) -> frozenset[str]:
        """The locations of the files that give records or describe them."""
        return self.uses.list_used()


def tree_of(setting: Setting, home: str | None = None) -> Tree:
    """List all files below a source's folder; see `list_tree`.

    Raises:
        UserError: the source's `uri` is not a folder, or cannot be reached.
    """
    place = storage.absolute(setting.source.uri)
    tree = list_tree(place, home) if storage.is_remote(place) or os.path.isdir(place) else None
    if not (tree and tree.files) and storage.exists(place):
        raise not_a_folder(setting, storage.file_info(place))
    if tree is None:
        raise UserError("no such folder", setting.source.uri, f"Correct {setting.key}.uri in the recipe")
    return tree


def scan(setting: Setting, tree: Tree, others: Sequence[Setting] = ()) -> Scan:
    """Split a source into shards, and build the inventory that accounts for every file.

    Args:
        setting: the source.
        tree: the files below the source's folder.
        others: the recipe's other sources. Files that they read cause no warning.

    Raises:
        UserError: there is nothing to read, or the reader refuses the files.
    """
    source, root = setting.source, setting.root
    if unreadable := [file.uri for file in tree.files if not is_text(file.uri)]:
        problem = f"names of {len(unreadable)} files are not UTF-8, such as {unreadable[0]!a}"
        raise UserError(problem, source.uri, "Rename them, for example with convmv")
    try:
        listing = list_selected(setting, tree.files)
    except UserError as error:
        explain_refusal(setting, tree, error)
        raise
    for sentence in list_leftover_warnings(setting, tree.files, listing):
        listing.add_warning(sentence)
    uses = Uses(setting, tree, listing)
    _require_content(uses.read, source.uri)
    require_records(setting, tree, listing)
    # A file that the tree left out may have a name that is not UTF-8.
    entries = sorted(
        InventoryEntry(
            root.name(uri).encode("utf-8", "backslashreplace").decode(), use, why and root.names_in(why)
        )
        for uri, use, why in uses.entries()
    )
    limits = describe_reached_limits(root.folder, tree.files, not setting.has_file_records)
    notes = map(root.names_in, [*listing.notes, *limits])
    warnings = ". ".join(filter(None, [listing.warning, warning(setting, tree, uses, others)]))
    summary = summarise(root.part, entries, notes, warnings or None)
    return Scan(list(listing), entries, summary, listing.splits, uses)


def _require_content(read: list[FileInfo], uri: str) -> None:
    """Raise a `UserError` if any file to be read is only a Git LFS pointer.

    Caption files are not checked, because many of them have a pointer's size and would have to be opened.
    """
    if pointers := [file.uri for file in read if split(file.uri)[1] not in CAPTIONS and is_pointer(file)]:
        problem = f"{len(pointers)} files are only Git LFS pointers, such as {pointers[0]}"
        raise UserError(problem, uri, "Download their content: git lfs pull")
