"""Discovery: list every family's source, split it into drops, and publish each drop's listing.

A drop is the partition users see; its shards are the units of work. A listing names every file with its size
and a version that changes when the file does, so a drop with a changed file gets a new fingerprint and the
others keep theirs. Shards are numbered over all files in name order: if a file is added or removed among
others, the shards after it change, and their drops are processed again. A source's current listing is named
in `raw/<family>/current/<source>.json`.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Container
from dataclasses import replace

from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.document import Family
from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format
from nextscale.infra.manifest import MANIFEST, Manifest, Output, digest, fingerprint
from nextscale.infra.storage import FileInfo
from nextscale.jobs.places import as_compared
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.sources import is_text
from nextscale.jobs.sources.names import CAPTIONS, split
from nextscale.jobs.sources.places import root_of_part
from nextscale.jobs.sources.read import reader_of
from nextscale.jobs.sources.settings import Drawn, Mix, OneSource, SceneTextsSource, Source
from nextscale.jobs.sources.shards import Shard, publish_shards

VERSION = "2"

HOME_AREAS = frozenset(
    {
        "raw",
        "curated",
        "checkpoints",
        "evals",
        "benchmarks",
        "tokens",
        "packs",
        "what_if",
        "cache",
        "dagster",
        "recipes",
    }
)
"""Folders of a home in which stages and commands store their output."""

_LISTING = re.compile(r"(?P<home>.*/)raw/[a-z0-9]+/current/[0-9a-f]{16}\.json", re.DOTALL)
_VENV = "pyvenv.cfg"
_POINTER = b"version https://git-lfs.github.com/spec/"
_POINTER_BYTES = range(100, 200)


def raw_asset(family: str) -> str:
    """The asset key of a family's raw data."""
    return f"raw/{family}"


def discover(recipe: Recipe, home: str, families: Container[Family] | None = None) -> dict[Family, list[str]]:
    """Publish the listing of every drop of all sources, or of some families'; return the drops' names.

    Raises:
        UserError: a source has nothing to read, or cannot be reached.
    """
    found: dict[Family, list[str]] = {}
    for family, source in recipe.sources.given().items():
        if families is not None and family not in families:
            continue
        shards = list_shards(family, source)
        size = source.drop_shards
        drops = {f"{family}-{n // size:04d}": shards[n : n + size] for n in range(0, len(shards), size)}
        stored = {file.uri for file in storage.list_files(storage.join(home, raw_asset(family)))}
        current = {drop: _publish(home, family, source, drop, some, stored) for drop, some in drops.items()}
        text = json.dumps(current, indent=1, sort_keys=True)
        _read_current(place := _current_uri(home, family, source))  # a newer release's must stay
        storage.publish_bytes(place, text.encode())
        found[family] = list(drops)
    return found


def raw_output(recipe: Recipe, home: str, family: Family, drop: str) -> str:
    """The folder of a drop's current listing.

    Raises:
        UserError: the drop is not in the source's last discovery.
    """
    asset, found = raw_asset(family), raw_outputs(recipe, home, family)
    if drop not in found:
        raise UserError(f"drop {drop!r} was not discovered", asset, f"Run discovery for {asset} again")
    return found[drop]


def raw_outputs(recipe: Recipe, home: str, family: Family) -> dict[str, str]:
    """The drops of a source's last discovery, each with the folder of its listing."""
    current = json.loads(_read_current(_current_uri(home, family, recipe.sources.given()[family])))
    return {drop: storage.join(home, raw_asset(family), drop, name) for drop, name in current.items()}


def list_shards(family: str, source: Source) -> list[Shard]:
    """The shards of a family's source, in order, with files identified by name (see `places`).

    Raises:
        UserError: there is nothing to read.
    """
    if not isinstance(source, Mix):
        return _named(_list_one(source, f"sources.{family}"), source, "")
    return [
        replace(shard, name=f"{part}-{shard.name}", part=part)
        for part, one in source.parts.items()
        for shard in _named(_list_one(one, f"sources.{family}.parts.{part}"), source, part)
    ]


def _named(shards: list[Shard], source: Source, part: str) -> list[Shard]:
    root = root_of_part(source, part)
    if root is None:
        return shards
    return [
        replace(shard, files=tuple(replace(file, uri=root.name(file.uri)) for file in shard.files))
        for shard in shards
    ]


def _list_one(source: OneSource, setting: str) -> list[Shard]:
    reader = reader_of(source)
    if isinstance(source, Drawn | SceneTextsSource):
        return reader.list_shards(source, ())
    files = _list_files(source.uri, setting)
    shards = reader.list_shards(source, files)
    if not shards:
        found = f"other files: {len(files)}" if files else "no files at all"
        raise UserError(
            f"no {reader.WANTED} found ({found})", source.uri, f"Correct {setting}.uri in the recipe"
        )
    _require_content(shards, files, source.uri)
    return shards


def _require_content(shards: list[Shard], files: list[FileInfo], uri: str) -> None:
    """Refuse Git LFS pointers, which `git clone` leaves in place of large files if Git LFS is not installed.

    Raises:
        UserError: there are pointers among the files.
    """
    used = {file.uri for shard in shards for file in shard.files}
    small = [file.uri for file in files if file.uri in used and file.bytes in _POINTER_BYTES]
    data = [place for place in small if split(place)[1] not in CAPTIONS]
    if pointers := [place for place in data if storage.read_range(place, 0, len(_POINTER)) == _POINTER]:
        problem = f"{len(pointers)} files are only Git LFS pointers, such as {pointers[0]}"
        raise UserError(problem, uri, "Download their content: git lfs pull")


def _list_files(uri: str, setting: str) -> list[FileInfo]:
    place = storage.absolute(uri)
    if not storage.is_remote(uri) and os.path.isfile(place):
        fix = f"Use the folder that contains it: {setting}.uri={os.path.dirname(place)}"
        raise UserError("a file, not a folder", uri, fix)
    if not storage.is_remote(uri) and not os.path.isdir(place):
        raise UserError("no such folder", uri, f"Correct {setting}.uri in the recipe")
    files = _without_tools(storage.list_files(place), place)
    if unreadable := [file.uri for file in files if not is_text(file.uri)]:
        problem = f"names of {len(unreadable)} files are not UTF-8, such as {unreadable[0]!a}"
        raise UserError(problem, uri, "Rename them, for example with convmv")
    return files


def _without_tools(files: list[FileInfo], root: str) -> list[FileInfo]:
    """Leave out files that belong to tools: the output of a home's stages, and virtual environments.

    A home is recognised by its listings, whatever its name. Pictures that users put into one are kept.
    """
    homes = {found["home"] for file in files if (found := _LISTING.fullmatch(file.uri))}
    python = {file.uri.removesuffix(_VENV) for file in files if file.uri.endswith(f"/{_VENV}")}
    folders = {f"{home}{area}/" for home in homes for area in HOME_AREAS} | (python - {f"{root}/"})
    left = [file for file in files if not file.uri.startswith(tuple(folders))]
    if len(left) < len(files):
        names = ", ".join(sorted(homes | python - {f"{root}/"}))
        storage.warn_once(f"{root}: left out {len(files) - len(left)} files that belong to tools: {names}")
    return left


def _publish(
    home: str, family: Family, source: Source, drop: str, shards: list[Shard], stored: Container[str]
) -> str:
    """Publish one drop's listing, unless it is among the `stored` files; return its fingerprint."""
    asset = raw_asset(family)
    listed = [
        f"{shard.name} {shard.start} {shard.records} {file.uri} {file.bytes} {file.version}"
        for shard in shards
        for file in shard.files
    ]
    name = fingerprint(asset, VERSION, as_compared(source), {"files": listed})
    output = Output(storage.join(home, asset, drop, name))
    if storage.join(output.uri, MANIFEST) not in stored:
        entry = publish_shards(output, shards)
        # If any shard's record count is unknown before it is read, the listing counts none.
        records = sum(shard.records for shard in shards) if all(shard.records for shard in shards) else 0
        sizes = {file.uri: file.bytes for shard in shards for file in shard.files}
        manifest = Manifest(
            asset=asset,
            partition=drop,
            fingerprint=name,
            files=(entry,),
            counts=Counts(total=records, kept=records),
            metadata={"shards": len(shards), "files": entry.rows, "bytes": sum(sizes.values())},
        )
        output.commit(manifest)
    return name


def _read_current(uri: str) -> bytes:
    return require_json_format(storage.find_bytes(uri) or b"{}", 1, "the list of drops", uri)


def _current_uri(home: str, family: str, source: Source) -> str:
    name = f"{digest(as_compared(source))[:16]}.json"
    return storage.join(home, raw_asset(family), "current", name)
