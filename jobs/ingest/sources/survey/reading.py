"""Decide what a folder contains, and which recipe and settings train on it.

`nextscale inspect`, `nextscale run FOLDER`, `nextscale example-data` and the web UI all use these functions,
so they agree about every folder. A *reading* is a `Collection`: the datasets of a folder, each with its
family. A folder that holds a single dataset has a reading with one member.
"""

from __future__ import annotations

import math
import posixpath
import re
import shlex
from collections import Counter, defaultdict
from collections.abc import Collection as Families
from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain, count, islice
from statistics import median
from typing import Any, cast

import yaml

from nextscale.infra.errors import UserError
from nextscale.infra.families import DEFAULT_WEIGHTS, SOURCE_SPECS
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.media.images import DecodeError, shorter_side
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.survey.collection import (
    Collection,
    find_collection,
    find_readable_collection,
)
from nextscale.jobs.ingest.sources.survey.contents import IMAGES
from nextscale.jobs.ingest.sources.survey.file_types import FileType
from nextscale.jobs.ingest.sources.survey.folder_roles import _MAX_SUBJECT_PHOTOS, ImageRole, guess_image_role
from nextscale.jobs.ingest.sources.survey.mapping_advice import advise_mapping
from nextscale.jobs.ingest.sources.survey.members import Member, sample_member
from nextscale.jobs.ingest.sources.survey.preview import Preview
from nextscale.jobs.ingest.sources.survey.proposal import Proposal, propose
from nextscale.jobs.ingest.sources.survey.setting import flow_yaml

UNIFIED_FAMILIES = ("t2i", "edit", "subject", "video", "understanding", "text", *DEFAULT_WEIGHTS)
"""The families that the recipe `unified` takes."""

MIN_PHOTO_SIDE = 64
"""The shorter side, in pixels, below which the recipe `photos` rejects an image."""

_MEASURED_SHARDS, _MEASURED_RECORDS = 4, 25
_MAX_BYTES = 50_000_000
_FALLBACK_CAPTION = f"curation.t2i.captions.fallback={flow_yaml('{folder} photo')}"


def recognise_folder(uri: str) -> tuple[Proposal | None, Collection | None]:
    """Return the proposal for a folder as one dataset, and its collection if it has several families.

    The proposal is None only for a collection with an unreadable subfolder.

    Raises:
        UserError: the URI holds nothing that a source can read, or cannot be reached.
    """
    try:
        proposal = propose(uri)
    except UserError:
        if collection := find_readable_collection(uri, UNIFIED_FAMILIES):
            return None, collection
        raise
    if "config" not in proposal.settings and (collection := find_collection(proposal, UNIFIED_FAMILIES)):
        return proposal, collection
    role = _guess_role(proposal)
    # A dataset on its own is read as subjects only if the user has named its folder so.
    return replace(proposal, family=role.family) if role and role.is_named else proposal, None


def read_folder(uri: str, family: str | None = None) -> Collection:
    """Return the reading of a folder. With `family`, the folder is read as one dataset of that family.

    Raises:
        UserError: the folder holds no usable data, or cannot be reached.
    """
    proposal, collection = (propose(uri, family), None) if family else recognise_folder(uri)
    if collection:
        return collection
    assert proposal is not None
    require_columns(proposal, uri)
    return read_dataset(proposal)


def read_dataset(proposal: Proposal, seen: Preview | None = None) -> Collection:
    """Return the reading of a single dataset. `seen` is a sample of its records, if one was read already.

    Raises:
        UserError: no sampled record is usable.
    """
    role = _guess_role(proposal)
    member = Member("", proposal, role if role and role.family == proposal.family else None)
    seen = seen or sample_member(member)
    is_damaged = all(one.problem and not one.about for one in seen.examples)
    if proposal.found and proposal.found.contents == IMAGES and is_damaged and not _measure_sides(member):
        what = f"none of the sampled images can be decoded ({', '.join(seen.problems)})"
        raise UserError(what, proposal.folder, "Check that the files were copied completely")
    return Collection(proposal.folder, [(member, seen)], {})


def require_columns(proposal: Proposal, uri: str) -> None:
    """Raise a `UserError` with a mapping to fill in if a proposal is for a table with unknown columns."""
    if proposal.settings["kind"] == "table" and "columns" not in proposal.settings:
        fix = advise_mapping(proposal.tree.files, proposal.family, uri) or "Check the path"
        raise UserError("no table with known columns found", uri, fix)


def choose_recipe(reading: Collection, families: Families[str] | None = None) -> tuple[str, list[str]]:
    """Return the shipped recipe that trains on a reading, and the settings that it needs besides sources.

    Args:
        families: the families to train on, if the user has added or removed sources.

    Raises:
        UserError: no shipped recipe trains on the reading's family.
    """
    member, seen = reading.members[0]
    if member.family not in UNIFIED_FAMILIES:
        fix = "Add --recipe with a recipe of yours, or run `nextscale inspect` for a command that curates it"
        raise UserError(f"no shipped recipe trains on {member.family} data alone", reading.folder, fix)
    if set(group_members(reading) if families is None else families) != {"t2i"}:
        return "unified", []
    if member.family == "t2i" and _has_tiny_images(member, seen):
        return "folder", [] if seen.captioned else [_FALLBACK_CAPTION]
    return "photos", []


def group_members(reading: Collection) -> dict[str, list[Member]]:
    """Return the datasets of a reading by family."""
    groups = defaultdict[str, list[Member]](list)
    for member, _ in reading.members:
        groups[member.family].append(member)
    return {family: groups[family] for family in (*UNIFIED_FAMILIES, *groups) if family in groups}


def list_source_settings(reading: Collection) -> list[str]:
    """Return the shortest `key=value` settings that give all datasets of a reading to its chosen recipe."""
    return [format_source(family, members) for family, members in group_members(reading).items()]


def format_source(family: str, members: Sequence[Member], written: Mapping[str, Any] | None = None) -> str:
    """Return the setting that reads all datasets of one family.

    Args:
        written: the `sources` of the recipe's file, or None if that recipe completes a `uri` by itself, as
            the recipes of `choose_recipe` do.
    """
    source, usual = members[0].source, SOURCE_SPECS[family].default_kind
    own = {} if written is None else written.get(family)
    # Setting only the `uri` keeps the other keys of the recipe's source, such as the size of its shards.
    keeps_keys = isinstance(own, dict) and own.get("kind", usual) == usual
    if keeps_keys and len(members) == 1 and source == {"kind": usual, "uri": source["uri"]}:
        return f"sources.{family}.uri={flow_yaml(source['uri'])}"
    parts = {name: one.source for name, one in _name_parts(members).items()}
    for name, member in _name_parts(members).items():
        if family == "subject" and member.found.contents == IMAGES:
            parts[name]["one_subject_per_folder"] = True
    section = {"kind": "mix", "parts": parts} if members[1:] else next(iter(parts.values()))
    return f"sources.{family}={flow_yaml(section)}"


def find_source_key(reading: Collection, member: Member) -> str:
    """Return the dotted key of a dataset's source in the recipe, such as `sources.edit.parts.retouches`."""
    parts = _name_parts(group_members(reading)[member.family])
    name = next(name for name, one in parts.items() if one is member)
    return f"sources.{member.family}" + f".parts.{name}" * (len(parts) > 1)


def _name_parts(members: Sequence[Member]) -> dict[str, Member]:
    parts: dict[str, Member] = {}
    for member in members:
        parts[name_part(member.name, parts)] = member
    return parts


def format_long_command(reading: Collection) -> str:
    """Format the `nextscale run` command that spells out the recipe and the settings for a reading."""
    recipe, settings = choose_recipe(reading)
    return f"nextscale run --recipe {recipe} {format_options([*list_source_settings(reading), *settings])}"


def format_short_command(folder: str) -> str:
    """Format `nextscale run FOLDER`, or return "" if the folder's name cannot be printed as it is."""
    is_printable = printable(folder) == folder
    return f"nextscale run {shlex.quote('./' * folder.startswith('-') + folder)}" if is_printable else ""


def format_commands(short: str, long: str) -> str:
    """Format the short form of a command, if there is one, above the long form that it stands for."""
    return f"{short}\n\nwhich is short for:\n\n{long}" if short else long


def format_options(settings: Iterable[str]) -> str:
    """Format `key=value` settings as shell-quoted `--set` options."""
    return " ".join(f"--set {shlex.quote(one)}" for one in settings)


def name_part(folder: str, taken: Container[str]) -> str:
    """Derive an unused name for a part of a mix from a folder's name. YAML reads the result as a string."""
    name = "_".join(re.findall("[a-z0-9]+", folder.lower()))
    if not name[:1].isalpha() or yaml.safe_load(name) != name:
        name = f"part_{name}".rstrip("_")
    return next(one for one in chain([name], (f"{name}_{n}" for n in count(2))) if one not in taken)


def is_guess(member: Member) -> bool:
    """Return whether a dataset's images could be photos as well as subjects, and its name does not decide."""
    has_albums = any(one.contents.family == "subject" for one in member.proposal.alternatives)
    if not (has_albums and (role := _guess_role(member.proposal))):
        return False
    # A name such as `images` is too common to rule out subjects.
    sizes = Counter(posixpath.dirname(one.uri) for one in member.found.files).values()
    return not role.is_named or (role.family == "t2i" and median(sizes) <= _MAX_SUBJECT_PHOTOS)


def _guess_role(proposal: Proposal) -> ImageRole | None:
    found = proposal.found
    if found is None or found.contents != IMAGES or found.type is FileType.ZIP:
        return None
    return guess_image_role(proposal.folder, found.files)


def _has_tiny_images(member: Member, seen: Preview) -> bool:
    """Return whether most of a dataset's images are too small for the recipe `photos`."""
    sizes = [size for one in seen.examples if (size := re.fullmatch(r"(\d+)x(\d+)", one.about or ""))]
    # The examples spare most datasets the larger sample.
    if all(min(map(int, size.groups())) >= MIN_PHOTO_SIDE for size in sizes):
        return False
    sides = _measure_sides(member)
    return bool(sides) and median(sides) < MIN_PHOTO_SIDE


def _measure_sides(member: Member) -> list[int]:
    """Return the shorter side of each decodable image in a sample that is spread over a dataset."""
    setting, shards, sides = member.setting, member.listed.shards, []
    for shard in shards[:: math.ceil(len(shards) / _MEASURED_SHARDS)]:
        records = read_records(cast(Source, setting.source), shard, _MAX_BYTES)
        for record in islice(records, _MEASURED_RECORDS):
            with suppress(DecodeError):
                sides += [shorter_side(record.image)] if isinstance(record, Record) and record.image else []
    return sides
