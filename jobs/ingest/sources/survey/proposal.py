"""Propose the source settings that would read the data at a URI."""

from __future__ import annotations

import glob
import os
import posixpath
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import median
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.names import is_page
from nextscale.jobs.ingest.sources.pages.folder import select_pages
from nextscale.jobs.ingest.sources.selection.cards import CARD, choose_configs, read_configs
from nextscale.jobs.ingest.sources.settings import Listed
from nextscale.jobs.ingest.sources.survey.contents import IMAGES, PAGES, PATHS, UNKNOWN_COLUMNS, Contents
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.ingest.sources.survey.mapping_advice import advise_mapping
from nextscale.jobs.ingest.sources.survey.page_folders import find_pages
from nextscale.jobs.ingest.sources.survey.pair_evidence import weigh_pairs
from nextscale.jobs.ingest.sources.survey.recognise import FEW, Find, recognise
from nextscale.jobs.ingest.sources.survey.setting import SOURCES
from nextscale.jobs.ingest.sources.survey.tree import Tree, hub_snapshot, list_tree

_INDIVIDUALS = Contents(
    "subject pairs, if each folder shows one individual",
    "subject",
    "folder",
    (("one_subject_per_folder", True),),
)

_HUB_NAME = re.compile(r"\w[\w.-]*/\w[\w.-]*(@[\w./%-]+)?", re.ASCII)

_MAX_PHOTOS = 100
"""The largest median number of images per folder that suggests individuals rather than categories."""


@dataclass(frozen=True)
class Proposal:
    """A suggested source for the data at a URI: its settings as in a recipe, and the family it is for."""

    family: str
    settings: dict[str, Any]
    found: Find | None
    """The recognised files that the source would read, or None if the user's choice matches no such files."""
    others: list[Find]
    """The other data that was recognised at the URI, which the proposed source would not read."""
    folder: str
    tree: Tree
    """The files below `folder`, which is the URI itself or the folder that contains it."""
    is_file: bool
    """Whether the URI names a single file, although the proposed source reads that file's whole folder."""
    alternatives: list[Find]
    """The other plausible ways to read the files of `found`."""


def propose(
    uri: str, family: str | None = None, kind: str | None = None, config: str | None = None
) -> Proposal:
    """Propose a source for the most important data at a URI, optionally restricted to a family and kind.

    Args:
        uri: a folder, one of its files, a brace pattern of tars, or the name of a dataset on the Hub.
        family: the required family, such as `t2i`.
        kind: the required kind of source, such as `folder`. It is proposed even if no data of that kind is
            recognised.
        config: the configuration of the dataset card to read. Default: the card's default, or else its first.

    Raises:
        UserError: the URI holds nothing that a source can read, or cannot be reached.
    """
    uri = _pin(uri)
    place = storage.absolute(uri).rstrip("/") or "/"
    folder = _folder_of(place)
    tree = list_tree(folder)
    if folder == place and (snapshot := hub_snapshot(folder, tree)):
        return propose(snapshot, family, kind, config)
    return _propose(uri, folder, tree, family, kind, config)


def propose_for_tree(folder: str, tree: Tree) -> Proposal:
    """Propose a source like `propose`, for an absolute folder whose files have been listed already."""
    snapshot = hub_snapshot(folder, tree)
    return propose(snapshot) if snapshot else _propose(folder, folder, tree, None, None, None)


def _propose(
    uri: str, folder: str, tree: Tree, family: str | None, kind: str | None, config: str | None
) -> Proposal:
    place = storage.absolute(uri).rstrip("/") or "/"
    named = [file for file in tree.files if file.uri == place]
    if folder != place and not named:  # The URI is a brace pattern of tars.
        named = [file for file in tree.files if file_type(file.uri) is FileType.TAR]
    config, files = (None, named) if named else _choose_config(folder, tree, config)
    finds = recognise(folder, files, every_table=True)
    if not named or is_page(place):
        finds = _with_pages(folder, tree.files if named else files, finds, family)
    if named and finds and (finds[0].contents == PATHS or finds[0].type in MEDIA):
        # Path lists, images and videos are read together with the files beside them.
        finds = recognise(folder, tree.files)
    finds = [weigh_pairs(find, tree.files) for find in finds]
    found, readings = _choose(finds, family, kind)
    if found is None and family and any(find.contents.kind in ("table", "obelics") for find in finds):
        # The images or videos that a table names can also be read without the table.
        media = [file for file in tree.files if file_type(file.uri) in MEDIA]
        found, readings = _choose(
            [one for one in recognise(folder, media) if len(one.files) > FEW], family, kind
        )
    if found is None and kind is None:
        raise _unrecognised(uri, family, finds, Tree(named, {}) if named else tree)
    settings = found.settings if found else {"kind": str(kind), "uri": folder}
    if settings["kind"] == "webdataset" and folder != place:
        settings |= {"uri": folder, "tars": place.removeprefix(folder).lstrip("/")}
    others = [find for find in finds if not found or find.files is not found.files]
    if config is not None:
        settings |= {"uri": folder, "config": config}
    if found and not named:
        settings |= _leave_out_others(found, others, settings["uri"])
    alternatives = [one for one in readings if one is not found]
    # Only the user knows whether a folder shows one individual, so this reading is never the proposal.
    if found and found.contents == IMAGES and (family == "subject" or _has_albums(found)):
        alternatives.append(replace(found, contents=_INDIVIDUALS))
    chosen = family or (found and found.contents.family) or _family_of(str(kind))
    is_file = folder != place and "tars" not in settings
    return Proposal(chosen, settings, found, others, folder, tree, is_file, alternatives)


def _with_pages(folder: str, files: Sequence[FileInfo], finds: list[Find], family: str | None) -> list[Find]:
    """Add a folder's pages to its finds. They come first if the folder's images are their illustrations."""
    found = find_pages(folder, files) if family in (None, PAGES.family) else None
    if not (pages := found.pages if found else select_pages(folder, files) if family == PAGES.family else ()):
        return finds
    images = [find for find in finds if find.contents == IMAGES and find.type is not FileType.ZIP]
    others = [find for find in finds if find not in images]
    weight = sum(file.bytes for file in pages) + sum(find.weight for find in images)
    own = Find(FileType.PAGE, PAGES, pages, folder, weight)
    # A dataset of tables or videos may come with illustrated documentation.
    is_outweighed = any(
        len(find.files) > len(pages) if find.type is FileType.VIDEO else find.weight > weight
        for find in others
        if find.contents.family
    )
    return [own, *others] if found and found.owns_images and not is_outweighed else [*finds, own]


def _pin(uri: str) -> str:
    """Return the pinned URI of a dataset on the Hub, given its URI or its name. Other URIs are unchanged."""
    if not _HUB_NAME.fullmatch(uri) or os.path.lexists(uri.partition("/")[0]):
        return storage.pin(uri)
    try:
        return storage.pin(f"hf://datasets/{uri}")
    except UserError as error:
        raise UserError(
            f"no such folder, and on the Hugging Face Hub: {error.what}", uri, error.fix
        ) from error


def _choose_config(folder: str, tree: Tree, name: str | None) -> tuple[str | None, list[FileInfo]]:
    """Return the configuration of the dataset card to propose, and the files that are in no other."""
    configs = next((read_configs(file) for file in tree.files if file.uri == f"{folder}/{CARD}"), ())
    if name is None and len(configs) < (1 if folder.startswith("hf://") else 2):
        return None, tree.files
    chosen = choose_configs(configs, name, "config")[0]

    def is_kept(path: str) -> bool:
        return chosen.has(path) or not any(one.has(path) for one in configs)

    return chosen.name, [file for file in tree.files if is_kept(file.uri[len(folder) + 1 :])]


def _leave_out_others(found: Find, others: Sequence[Find], folder: str) -> dict[str, Any]:
    """Return the setting that keeps a source from reading tables of its file type that hold other data."""
    alike = (find for find in others if find.type is found.type and find.contents.family)
    theirs = [file for find in alike for file in find.files if file.uri.startswith(f"{folder}/")]
    key, files = ("include", found.files) if len(found.files) <= len(theirs) else ("exclude", theirs)
    if not files or found.contents.kind in ("folder", "pairs", "uniworld"):
        return {}
    return {key: [glob.escape(file.uri[len(folder) + 1 :]) for file in files]}


def _choose(finds: list[Find], family: str | None, kind: str | None) -> tuple[Find | None, list[Find]]:
    """Return the first reading that suits a family and a kind, and all usable readings of the same files."""
    for find in finds:
        readings = [one for one in find.readings if one.contents.family]
        for one in readings:
            if kind in (None, one.contents.kind) and (family is None or one.serves(family)):
                return one, readings
    return None, []


def _has_albums(images: Find) -> bool:
    """Return whether the images are in several small folders, as in DreamBooth's dataset."""
    sizes = Counter(posixpath.dirname(file.uri) for file in images.files).values()
    return len(sizes) > 1 and 2 <= median(sizes) <= _MAX_PHOTOS


def _folder_of(place: str) -> str:
    if storage.exists(place):
        return posixpath.dirname(place)
    if "{" in place and not storage.is_there(place):
        place = posixpath.dirname(place.partition("{")[0])
    if not storage.is_remote(place) and not os.path.isdir(place):
        raise UserError("no such folder", place, "Check the path")
    return place


def _family_of(kind: str) -> str:
    """Return the first family that supports a kind of source."""
    kinds = {
        one.model_fields["kind"].default: family
        for family, sources in reversed(SOURCES.items())
        for one in sources
        if issubclass(one, Listed)
    }
    if kind not in kinds:
        raise UserError(
            f"no source of kind {kind!r} reads files", "--kind", f"Use {', '.join(sorted(kinds))}"
        )
    return kinds[kind]


def _unrecognised(uri: str, family: str | None, finds: list[Find], tree: Tree) -> UserError:
    is_table = not finds or finds[0].contents.family or finds[0].contents.fix in ("", UNKNOWN_COLUMNS)
    mapping = advise_mapping(tree.files, family or "t2i", uri) if is_table else None
    if mapping and not family:
        mapping += "; another --family shows its roles"
    if finds and finds[0].contents.family:
        fix = f"{mapping}. Or use --family {finds[0].contents.family}" if mapping else "Leave out --family"
        return UserError(f"nothing for {family} found, but {finds[0]}", uri, fix)
    if finds:
        return UserError(
            f"no source kind can read what was found: {finds[0]}", uri, mapping or finds[0].contents.fix
        )
    fix = "Name a folder with images, videos, edits or texts; docs/guide/sources.md lists the layouts"
    return UserError(f"no data recognised {tree.describe()}", uri, mapping or fix)
