"""Recognise the dataset in each subfolder of a folder, and check that a source can read it."""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.settings import Listed, Sources
from nextscale.jobs.ingest.sources.survey.contents import IMAGES, PATHS, VIDEOS, describes_media
from nextscale.jobs.ingest.sources.survey.coverage import Coverage, find_coverage, scan_proposal
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.ingest.sources.survey.folder_roles import (
    ImageRole,
    are_stills_of,
    guess_image_role,
    is_companion,
    is_credits,
)
from nextscale.jobs.ingest.sources.survey.pair_folders import find_pair_folders
from nextscale.jobs.ingest.sources.survey.preview import Preview, preview
from nextscale.jobs.ingest.sources.survey.proposal import Proposal, propose_for_tree
from nextscale.jobs.ingest.sources.survey.recognise import FEW, Find, recognise
from nextscale.jobs.ingest.sources.survey.scan import Scan
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.survey.tree import Tree


@dataclass(frozen=True)
class Member:
    """A dataset in a subfolder, with the source that is proposed for it."""

    name: str
    """The subfolder's name. Edits whose inputs and outputs are two subfolders have both names."""
    proposal: Proposal
    role: ImageRole | None = None
    """The choice between photos and subjects, if the subfolder holds image files."""

    @property
    def family(self) -> str:
        """The family that would read the dataset."""
        return self.role.family if self.role else self.proposal.family

    @property
    def found(self) -> Find:
        """The files that the source would read."""
        assert self.proposal.found is not None
        return self.proposal.found

    @property
    def setting(self) -> Setting:
        """The validated source."""
        sources = Sources.model_validate({"t2i": {"uri": "."}, self.family: self.proposal.settings})
        source = getattr(sources, self.family)
        assert isinstance(source, Listed)
        return Setting(self.family, source)

    @cached_property
    def listed(self) -> Scan:
        """The listing that a run makes of the source. It raises a `UserError` if the source is unreadable."""
        return scan_proposal(self.proposal, self.setting)

    @property
    def coverage(self) -> Coverage:
        """The recognised files that the source reads besides `found`, and the files that it leaves out."""
        return find_coverage(self.proposal, self.listed)

    @property
    def source(self) -> dict[str, Any]:
        """The source as a recipe would state it, without the settings that have their default."""
        setting = self.setting
        return {"kind": setting.kind} | setting.source.model_dump(mode="json", exclude_defaults=True)


@dataclass
class Subfolders:
    """The datasets in a folder's subfolders, and everything else in that folder."""

    members: list[Member] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)
    """The reason for each subfolder or file that no member reads. A subfolder's name ends with a slash."""
    loose: list[FileInfo] = field(default_factory=list)
    """The files that are in no subfolder."""
    has_index: bool = False
    """Whether a table refers to images or videos outside its own subfolder."""


def split_tree(folder: str, tree: Tree) -> tuple[dict[str, Tree], list[FileInfo]]:
    """Split a folder's tree into a tree for each subfolder that has files, and the remaining files."""
    trees, loose = defaultdict[str, Tree](lambda: Tree([], {})), []
    for file in tree.files:
        name, slash, _ = file.uri.removeprefix(f"{folder}/").partition("/")
        if slash:
            trees[name].files.append(file)
        else:
            loose.append(file)
    for uri, reason in tree.left_out.items():
        name, slash, _ = uri.removeprefix(f"{folder}/").partition("/")
        if slash and name in trees:
            trees[name].left_out[uri] = reason
    return dict(trees), loose


def recognise_members(folder: str, trees: dict[str, Tree], loose: list[FileInfo]) -> Subfolders:
    """Propose a source for each subfolder, from file names and the first rows of tables."""
    result = Subfolders(loose=loose)
    for name, tree in sorted(trees.items()):
        try:
            result.members.append(_recognise_member(f"{folder}/{name}", tree))
        except UserError as error:
            result.left_out[f"{name}/"] = error.what
            result.has_index |= _has_index(f"{folder}/{name}", tree.files)
    videos = [file for one in result.members if one.found.contents == VIDEOS for file in one.found.files]
    for member in [one for one in result.members if one.role and are_stills_of(one.found.files, videos)]:
        result.members.remove(member)
        result.left_out[f"{member.name}/"] = "its images are named after the videos"
    result.has_index |= _has_index(folder, loose)
    return _join_pair_folders(folder, trees, result)


def sample_member(member: Member) -> Preview:
    """List a member's source, and read a sample of its records.

    Raises:
        UserError: the source cannot be read, or no sampled record is usable.
    """
    setting = member.setting
    seen = preview(setting, member.listed.shards)
    # Images and videos remain usable if only their captions have problems.
    if setting.kind != "folder" and sum(seen.problems.values()) >= seen.sampled:
        raise UserError(f"no sampled record is usable ({', '.join(seen.problems) or 'there is none'})")
    return seen


def _recognise_member(folder: str, tree: Tree) -> Member:
    """Propose a source for one subfolder.

    Raises:
        UserError: the subfolder holds no dataset of its own.
    """
    name = posixpath.basename(folder)
    member = Member(name, propose_for_tree(folder, tree))
    if is_companion(name):
        raise UserError("its name suggests that it only describes other data")
    if member.family == "text" and describes_media(member.found.files[0]):
        raise UserError("its rows seem to describe images or videos in another folder")
    if (
        member.found.type is FileType.PAGE
        and len(member.found.files) <= FEW
        and name.lower().startswith("doc")
    ):
        raise UserError("its few pages seem to describe the other data")
    if member.found.contents != IMAGES or member.found.type is FileType.ZIP:
        return member
    role = guess_image_role(folder, member.found.files)
    # A folder named `images` often holds only the illustrations of a README.
    if len(tree.files) <= FEW and role.family == "t2i" and "photo" not in name.lower():
        raise UserError("too few images for a dataset")
    return replace(member, role=role)


def _has_index(folder: str, files: Sequence[FileInfo]) -> bool:
    """Return whether any of the files is a table that may refer to images or videos."""
    others = (file for file in files if file_type(file.uri) not in MEDIA)
    tables = [file for file in others if not is_credits(posixpath.basename(file.uri))]
    return any(find.contents == PATHS or find.contents.names_files for find in recognise(folder, tables))


def _join_pair_folders(folder: str, trees: dict[str, Tree], result: Subfolders) -> Subfolders:
    """Replace the members that are the inputs and outputs of the same edits by one member for those edits."""
    albums = {one.name: one for one in result.members if one.role}
    pair = find_pair_folders(
        file.uri.removeprefix(f"{folder}/") for one in albums.values() for file in one.found.files
    )
    names = [*pair.inputs, pair.outputs] if pair else []
    if not names or not albums.keys() >= set(names):
        return result
    files = [*result.loose, *(file for name in names for file in albums[name].proposal.tree.files)]
    proposal = propose_for_tree(folder, Tree(sorted(files, key=lambda file: file.uri), {}))
    if proposal.family != "edit":
        return result
    # The source is the whole folder, so a run also finds the lists of instructions in other subfolders.
    everything = [*result.loose, *(file for tree in trees.values() for file in tree.files)]
    proposal = replace(proposal, tree=Tree(sorted(everything, key=lambda file: file.uri), {}))
    others = [one for one in result.members if one.name not in names]
    return replace(result, members=[Member("/, ".join(names), proposal), *others])
