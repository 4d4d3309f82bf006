"""Turn `nextscale run FOLDER` into a recipe and settings, and say what was recognised.

A home that does not read the folder yet gets what `nextscale inspect` proposes. A home that reads it already
keeps its recipe and its sources, because new files can change a guess, and another reading would train
another model. The home's stored recipe is the only record of this, so a home that began with `--set` also
continues. A *reading* says which family each dataset of a folder has
(`jobs/ingest/sources/survey/reading.py`).
"""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import shutil
import sys
import textwrap
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nextscale.assets.home.history.recipes import recipe_id
from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import Mix, Source
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.merge import Setting
from nextscale.pipelines.api.console import PLAIN_WIDTH
from nextscale.pipelines.api.suggested_commands import command, shorten_path
from nextscale.pipelines.workspace.home import Workspace, _find_stored
from nextscale.pipelines.workspace.recipes.drafting import shipped_recipes, start_draft
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder

if TYPE_CHECKING:
    from nextscale.jobs.ingest.sources.survey.collection import Collection

Folders = dict[str, set[str]]
"""The folders that the source of each family reads."""


def plan_folder_run(
    uri: str, family: str | None, recipe: str | None, home: str | None, overrides: Sequence[str]
) -> tuple[str | None, list[str]]:
    """Print to stderr what a folder holds, and return the recipe and all settings of the run on it.

    The other arguments are the user's options, which win: the settings end with `overrides`. The recipe is
    None if the home's own continues. Nothing is written.

    Raises:
        UserError: the URI is not a folder, or the folder holds no usable data.
    """
    from nextscale.jobs.ingest.sources.survey.reading import choose_recipe, read_folder
    from nextscale.jobs.ingest.sources.survey.reading_report import describe_reading, describe_recipe

    _require_folder(uri)
    place, own = resolve_home(home), _find_own_sources(overrides)
    stored = workspace.recipe if (workspace := _find_stored(place)) else None
    kept = {name: one for name, one in _list_sources(stored).items() if name not in own}
    if family and set(kept) != {family}:
        kept = {}
    try:
        reading = read_folder(uri, family)
    except UserError as error:
        if not (stored and _is_home_of(uri, _find_folders(kept), {})):
            fix = error.fix or f"For the details, run: nextscale inspect {shlex.quote(uri)}"
            raise UserError(error.what, error.where or uri, fix) from error
        return _continue_home(stored, recipe, _format_kept(kept), overrides, _describe_kept(uri, kept))
    found, sources = _find_read_folders(reading, own), _format_sources(reading, own, place, recipe)
    lines = list(describe_reading(uri, reading, own, is_chosen=family is not None))
    if workspace and stored and _reads_folder(workspace, uri, _find_folders(kept), found):
        if _find_folders(kept) != found or not _has_kinds_of(reading, kept):
            sources = _format_kept(kept)
            lines = [*_describe_kept(uri, kept), *_describe_new_reading(reading, place)]
        return _continue_home(stored, recipe, sources, overrides, lines)
    if recipe is None:
        recipe, needed = choose_recipe(reading, {*found, *(name for name, is_set in own.items() if is_set)})
        lines.append(describe_recipe(recipe))
    else:
        needed = _remove_example_images(recipe, [*sources, *overrides])
    _print([*lines, *(_describe_replaced(stored, place) if stored else ())])
    return recipe, [*sources, *needed, *overrides]


def _continue_home(
    stored: Recipe, recipe: str | None, sources: list[str], overrides: Sequence[str], lines: Iterable[str]
) -> tuple[str | None, list[str]]:
    """Print the folder's description, and return the recipe and settings of a home that reads it already."""
    _print(lines)
    if recipe is not None:  # A named recipe always starts from its file.
        return recipe, [*sources, *_remove_example_images(recipe, [*sources, *overrides]), *overrides]
    _print([f"recipe: {stored.name}, continued with the settings that the home has stored"])
    return None, list(overrides)


def _require_folder(uri: str) -> None:
    """Raise a `UserError` if a URI is a file, is missing or is empty, or seems to be meant as a recipe."""
    if not uri:
        raise UserError("the folder's name is empty", "FOLDER", "Name a folder, such as ./data")
    place = storage.absolute(uri)
    is_local = not storage.is_remote(place)
    if is_local and os.path.isdir(place):
        if not os.listdir(place):
            fix = f"Put your data into it, or download some with: nextscale example-data {shlex.quote(uri)}"
            raise UserError("the folder is empty", uri, fix)
        return
    if uri in shipped_recipes() or uri.lower().endswith((".yaml", ".yml")):
        raise UserError(
            "this is a recipe, not a folder of data", uri, f"Use: nextscale run --recipe {shlex.quote(uri)}"
        )
    if storage.exists(place):
        parent = shlex.quote(posixpath.dirname(uri) or ".")
        raise UserError(
            "this is a file, not a folder",
            uri,
            f"Put it into a folder, or use its own: nextscale run {parent}",
        )
    if is_local:
        raise UserError("no such folder", uri, _advise_on_missing(uri))


def _advise_on_missing(uri: str) -> str:
    if re.match(r"[\w.]+=", uri):
        return "If this is a setting, put --set before it"
    # Unlike `inspect`, a run does not try the Hub: a typing mistake must not train on a stranger's data.
    if re.fullmatch(r"\w[\w.-]*/\w[\w.-]*", uri) and not os.path.lexists(uri.partition("/")[0]):
        return f"Check the path, or for a dataset on the Hugging Face Hub, write hf://datasets/{uri}"
    return f"Check the path, or download example data with: nextscale example-data {shlex.quote(uri)}"


def _find_own_sources(overrides: Sequence[str]) -> dict[str, bool]:
    """Return the families whose source the user replaces, each with whether it is set to more than null."""
    own = {}
    for setting in map(Setting.parse, overrides):
        if setting.key == "sources":
            named = setting.value if isinstance(setting.value, dict) else {}
            own = {str(name): named.get(name) is not None for name in SOURCE_SPECS}
        elif found := re.fullmatch(r"sources\.(\w+)(\.uri)?", setting.key):
            own[found[1]] = setting.value is not None
    return own


def _format_sources(reading: Collection, skipped: Container[str], home: str, recipe: str | None) -> list[str]:
    """Return the settings that give a reading's sources to a recipe, except for the `skipped` families."""
    from nextscale.jobs.ingest.sources.survey.reading import format_source, group_members

    written = None
    if recipe is not None and not (draft := start_draft(home, recipe)).fit_section.mixture:
        written = sources if isinstance(sources := draft.written.get("sources"), dict) else {}
    groups = group_members(reading).items()
    return [format_source(name, members, written) for name, members in groups if name not in skipped]


def _format_kept(kept: Mapping[str, Source]) -> list[str]:
    from nextscale.jobs.ingest.sources.survey.setting import flow_yaml

    return [
        f"sources.{name}={flow_yaml({'kind': one.kind} | one.model_dump(mode='json', exclude_defaults=True))}"
        for name, one in kept.items()
    ]


def _remove_example_images(recipe: str, settings: Sequence[str]) -> list[str]:
    """Return the setting that removes the example source of a shipped recipe, if no setting names images."""
    has_images = any(re.match(r"sources(\.t2i)?(\.uri)?=", one) for one in settings)
    return ["sources.t2i=null"] if recipe in shipped_recipes() and not has_images else []


def _list_sources(recipe: Recipe | None) -> dict[str, Source]:
    """Return a recipe's sources by family, without those that only repeat `t2i` or stand in for it."""
    if recipe is None:
        return {}
    implied = {name for name, source in recipe.sources if source == BASE_FAMILY}
    implied |= {BASE_FAMILY} if has_placeholder(recipe) else set()
    return {name: one for name, one in recipe.sources.given().items() if name not in implied}


def _find_folders(sources: Mapping[str, Source]) -> Folders:
    return {name: {_normalise(root.folder) for root in roots(one)} for name, one in sources.items()}


def _find_read_folders(reading: Collection, skipped: Container[str]) -> Folders:
    from nextscale.jobs.ingest.sources.survey.reading import group_members

    groups = group_members(reading)
    return {
        name: {_normalise(one.setting.root.folder) for one in members}
        for name, members in groups.items()
        if name not in skipped
    }


def _has_kinds_of(reading: Collection, sources: Mapping[str, Source]) -> bool:
    """Return whether sources read the same file formats as a reading does for their families."""
    kinds = {
        (name, part.kind)
        for name, one in sources.items()
        for part in (one.parts.values() if isinstance(one, Mix) else [one])
    }
    return kinds == {(one.family, one.setting.kind) for one, _ in reading.members if one.family in sources}


def _normalise(uri: str) -> str:
    """Return one spelling for a folder: an absolute one, and for a dataset on the Hub without its commit."""
    if not storage.is_remote(uri):
        return storage.absolute(uri).rstrip("/")
    return (re.sub("@[^/]+", "", uri, count=1) if uri.startswith("hf://") else uri).rstrip("/")


def _reads_folder(workspace: Workspace, uri: str, stored: Folders, found: Folders) -> bool:
    """Return whether a home reads a folder, apart from the sources that the user has removed or added."""
    layers = workspace.find_layers()
    removed = {
        one.key.removeprefix("sources.") for one in (layers.settings if layers else ()) if one.value is None
    }
    folder = _normalise(uri)
    added = {
        name for name, own in stored.items() if not any(f"{one}/".startswith(f"{folder}/") for one in own)
    }
    # Naming the folder of a single source asks for that source alone.
    if any(folder in own for own in stored.values()):
        added = set()
    stored, found = (
        {name: own for name, own in folders.items() if name not in removed | added}
        for folders in (stored, found)
    )
    return _is_home_of(uri, stored, found)


def _is_home_of(uri: str, stored: Folders, found: Folders) -> bool:
    """Return whether a home's sources are a reading of a whole folder, and of nothing else.

    Args:
        stored: the folders of the home's sources.
        found: the folders of the reading that is proposed now.
    """
    folder, read = _normalise(uri), set[str]().union(*stored.values())
    if not stored or not all(stored.values()) or re.match("hf://[^@]+@", uri):
        return False
    if not all(storage.is_remote(one) or os.path.isdir(one) for one in read):  # A subfolder was renamed.
        return False
    if read == set[str]().union(*found.values()):
        return True
    if not all(f"{one}/".startswith(f"{folder}/") for one in read):
        return False
    # A home that reads only one subfolder was begun for that subfolder.
    subfolders = {one.removeprefix(f"{folder}/").partition("/")[0] for one in read}
    return folder in read or len(subfolders) > 1


def _describe_kept(uri: str, kept: Mapping[str, Source]) -> Iterator[str]:
    from nextscale.jobs.ingest.sources.survey.reading_report import describe_family

    yield f"the home keeps its earlier reading of {uri}:"
    for name, source in kept.items():
        yield from (f"  {shorten_path(root.folder)}, {describe_family(name)}" for root in roots(source))


def _describe_new_reading(reading: Collection, home: str) -> Iterator[str]:
    """Yield the lines that say how a new home would read a folder, and how to change to that reading."""
    from nextscale.jobs.ingest.sources.survey.reading import choose_recipe, list_source_settings
    from nextscale.jobs.ingest.sources.survey.reading_report import describe_family

    yield "a new home would read it differently:"
    for member, _ in reading.members:
        folder = shorten_path(member.setting.root.folder)
        yield f"  {folder}: {member.found}, {describe_family(member.family)}"
    with suppress(UserError):
        recipe, needed = choose_recipe(reading)
        options = (word for one in (*list_source_settings(reading), *needed) for word in ("--set", one))
        yield f"  To change to that reading: {command(home, 'run', '--recipe', recipe, *options)}"


def _describe_replaced(stored: Recipe, home: str) -> Iterator[str]:
    yield f"home: {shorten_path(home)} last ran the recipe {stored.name} on other data. Its results stay."
    yield f"  To return to them: {command(home, 'run', '--recipe', recipe_id(stored))}"


def _print(lines: Iterable[str]) -> None:
    """Print lines to stderr. A terminal gets them wrapped at spaces, except for options to copy."""
    width = shutil.get_terminal_size().columns if sys.stderr.isatty() else PLAIN_WIDTH
    for line in map(printable, lines):
        wrapped = textwrap.fill(
            line, width, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False
        )
        print(line if " --" in line else wrapped, file=sys.stderr, flush=True)
