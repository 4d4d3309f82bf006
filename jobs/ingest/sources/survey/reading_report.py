"""Describe the reading of a folder for the user: its datasets, what is left out, and what is a guess."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Iterator
from dataclasses import replace

from nextscale.infra.families import SOURCE_SPECS
from nextscale.jobs.ingest.sources.survey.collection import Collection
from nextscale.jobs.ingest.sources.survey.doubts import list_guesses
from nextscale.jobs.ingest.sources.survey.folder_roles import ImageRole
from nextscale.jobs.ingest.sources.survey.members import Member
from nextscale.jobs.ingest.sources.survey.reading import (
    MIN_PHOTO_SIDE,
    find_source_key,
    format_options,
    format_source,
    group_members,
    is_guess,
)
from nextscale.jobs.ingest.sources.survey.setting import set_option

_MAX_FILES = 5
"""The number of left-out files that are named for each reason."""

_NOUNS = {
    "t2i": "photos",
    "edit": "edits",
    "subject": "subjects",
    "video": "videos",
    "understanding": "dialogues",
    "text": "texts",
    "thinking": "reasoning",
}
_PURPOSES = {
    "photos": "for photographs. For drawings or icons, add --recipe folder",
    "folder": f"because most images are smaller than the {MIN_PHOTO_SIDE} pixels that `photos` needs",
    "unified": "which trains one model on all of this data",
}


def describe_reading(uri: str, reading: Collection, own: Container[str], is_chosen: bool) -> Iterator[str]:
    """Yield a line for each dataset of a folder, and lines on what is left out and what is only a guess.

    Args:
        own: the families whose source the user has replaced.
        is_chosen: whether the user has chosen the family, so that it is no guess.
    """
    yield f"recognised in {uri}:"
    for member, seen in reading.members:
        name = f"{member.name}/: " if member.name else ""
        captions = " without captions" if member.family == "t2i" and not seen.captioned else ""
        use = "replaced by your --set" if member.family in own else describe_family(member.family)
        yield f"  {name}{member.found}{captions}, {use}"
        if member.family not in own:
            yield from (f"    {line}" for line in member.coverage.lines())
    if reading.left_out:
        yield "left out:"
        yield from format_left_out(reading.left_out)
    for member in (one for one, _ in reading.members if one.family not in own):
        yield from describe_doubts(reading, member, is_chosen)
        if not is_chosen and is_guess(member):
            yield from _describe_guess(reading, member)


def describe_doubts(reading: Collection, member: Member, is_chosen: bool = False) -> Iterator[str]:
    """Yield lines on a dataset's guessed settings, and on its likely other readings unless `is_chosen`."""
    for guess in list_guesses(member.proposal, member.setting):
        # These options are written for `inspect`, whose keys start inside the source.
        sentence, marker, options = guess.rpartition(" To swap them: ")
        yield f"guessed: {sentence or guess}"
        if marker:
            key = find_source_key(reading, member)
            yield "  To swap them, add: " + re.sub("--set ('?)", rf"--set \1{key}.", options)
    name = f"{member.name}/" if member.name else "the folder"
    for other in (one for one in member.proposal.alternatives if one.contents.is_likely and not is_chosen):
        yield f"warning: {name} is read as {_name_family(member.family)}, but may hold {other.contents.holds}"
        yield f"  To read them so: {set_option(f'sources.{other.contents.family}', other.settings)}"


def _describe_guess(reading: Collection, member: Member) -> Iterator[str]:
    """Yield the lines that say that a dataset may be photos or subjects, and how to choose the other."""
    other = "subject" if member.family == "t2i" else "t2i"
    name = f"{member.name}/" if member.name else "the folder"
    yield f"guessed: {name} holds {_NOUNS[member.family]}, but could also hold {_NOUNS[other]}."
    options = f"--family {other}"
    if member.name:
        swapped = replace(member, role=ImageRole(other, "you chose it"))
        members = [(swapped if one is member else one, seen) for one, seen in reading.members]
        groups = group_members(replace(reading, members=members))
        options = format_options(
            format_source(one, groups[one]) if one in groups else f"sources.{one}=null"
            for one in ("t2i", "subject")
        )
    condition = (
        "each subfolder shows one individual" if other == "subject" else "its subfolders are only topics"
    )
    yield f"  If {condition}, add: {options}"


def describe_family(family: str) -> str:
    """Return a phrase such as `read as photos (sources.t2i)`."""
    return f"read as {_name_family(family)} (sources.{family})"


def _name_family(family: str) -> str:
    return _NOUNS.get(family) or SOURCE_SPECS[family].unit


def describe_recipe(name: str) -> str:
    """Return the line that says why `choose_recipe` has chosen a recipe."""
    return f"recipe: {name}, {_PURPOSES[name]}"


def format_left_out(left_out: dict[str, str]) -> Iterator[str]:
    """Yield a line for each left-out subfolder, and one for all files that have the same reason."""
    files = defaultdict[str, list[str]](list)
    for name, reason in left_out.items():
        if name.endswith("/"):
            yield f"  {name}: {reason}"
        else:
            files[reason].append(name)
    for reason, names in files.items():
        more = f" and {len(names) - _MAX_FILES:,} more" if len(names) > _MAX_FILES else ""
        yield f"  {', '.join(names[:_MAX_FILES])}{more}: {reason}"
