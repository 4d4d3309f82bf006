"""Describe the corrections that do not have the effect that their user expects.

`correct`, `run`, `status`, `trace`, `export-dataset` and the web UI all show these warnings.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress

from nextscale import __version__
from nextscale.assets.checks.image_sizes import is_too_small
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import read_corrections
from nextscale.assets.home.history.recipes import recipe_id
from nextscale.infra.errors import UserError
from nextscale.infra.families import (
    BASE_FAMILY,
    FAMILIES,
    SPECS,
    TEXT_ONLY,
    Family,
)
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.curate.corrections.log import is_current_edition
from nextscale.jobs.curate.corrections.texts import finish_texts
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.data.corrections import Row
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import Workspace

_CACHE = "cache/corrections-1/warnings.json"

_NAMES_SHOWN = 3

_CLEAR = "clear their corrections on the Corrections page, or with the action `reset` in a table"

_CHARACTERS_PER_TOKEN = 4
"""The usual length of a text token. The exact number of tokens is known only after extraction."""

_COLUMNS = (
    *("sample_id", "source", "status", "reason", "width", "height", "target"),
    *("caption", "instruction", "reasoning", "characters", "turns"),
)

_Problem = tuple[str, Collection[str], str]
"""A description of some records, their names, and advice."""


def read_correction_warnings(
    workspace: Workspace, families: Collection[str] = FAMILIES, *, save: bool = False
) -> list[str]:
    """Return the warnings about a home's corrections. Opening the home has reported a damaged file.

    Finding the warnings reads the catalogues of all drops. With `save`, they are cached in the home until the
    recipe, the corrections or a curated output changes.
    """
    try:
        wanted = read_corrections(workspace.home).wanted
    except UserError:
        return []
    if not wanted:
        return []
    matched, uri = MatchedCorrections.of(workspace), storage.join(workspace.home, _CACHE)
    key = _hash_inputs(matched, wanted.keys() & families)
    with suppress(ValueError, TypeError, KeyError):  # The cache is missing, damaged or out of date.
        return [printable(line) for line in json.loads(read_entry(uri) or b"")[key]]
    lines = list_warnings(matched, families)
    if save:
        with suppress(UserError):  # A full disk must not hide the warnings.
            write_entry(uri, json.dumps({key: lines}).encode())
    return lines


def _hash_inputs(matched: MatchedCorrections, families: Collection[str]) -> str:
    """Return a hash of everything that the warnings about some families depend on."""
    recipe, log = matched.project.recipe, matched.log.model_dump_json()
    outputs = [
        (one.fingerprint, one.content) for one in matched.places if one.asset.area.startswith("curated/")
    ]
    return digest([__version__, recipe_id(recipe), sorted(recipe.forgotten), log, outputs, sorted(families)])


def list_warnings(matched: MatchedCorrections, families: Collection[str] = FAMILIES) -> list[str]:
    """Return a line for each kind of problem with the applied and pending corrections of some families."""
    lines = []
    for family in (one for one in FAMILIES if one in families and one in matched.log.wanted):
        for find in (_find_unmatched, _find_lost_texts, _find_unusable, _find_odd_texts):
            for what, names, advice in (problem for problem in find(matched, family) if problem[1]):
                shown = ", ".join(name[:200] for name in sorted(names)[:_NAMES_SHOWN])
                lines.append(printable(f"{what}: {len(names):,}, such as {shown}. {advice}"))
    return lines


def list_unmatched(matched: MatchedCorrections, family: str) -> dict[int, str]:
    """Return the stored name of each corrected record that the data no longer has, by its stored id."""
    identities, forgotten = matched.log.wanted_identities[family], set(matched.project.recipe.forgotten)
    found = {row["sample_id"] for row in matched.iter_rows(family, ["sample_id"], identities)}
    missing = identities.keys() - found - set(matched.followed[family].values())
    return {id_: identities[id_].name or format_id(id_) for id_ in missing if format_id(id_) not in forgotten}


def _find_unmatched(matched: MatchedCorrections, family: str) -> Iterator[_Problem]:
    if not (names := list(list_unmatched(matched, family).values())) or not is_curated(matched, family):
        return
    reasons = {one["source"]: one["reason"] for one in matched.iter_rows(family, _COLUMNS, names=names)}
    content = "text has" if family in TEXT_ONLY else "pixels have"
    yield (
        f"{family} corrections that no longer apply, because the {content} changed or the name was reused",
        [name for name in names if reasons.get(name, "forgotten") != "forgotten"],
        f"Correct these records again, or {_CLEAR}",
    )
    yield (
        f"{family} corrections whose records are gone",
        [name for name in names if name not in reasons],
        f"They apply again if the records return. Otherwise, {_CLEAR}",
    )


def _find_lost_texts(matched: MatchedCorrections, family: str) -> Iterator[_Problem]:
    lost = matched.place_texts(family, matched.log.wanted[family])[1]
    yield (
        f"{family} records that keep their own text, because the corrected text is no longer in them",
        {row["source"] for row in matched.iter_rows(family, ["source"], lost)},
        "Correct these records again, or clear their corrections",
    )


def is_curated(matched: MatchedCorrections, family: str) -> bool:
    """Return whether a family has a finished dataset, and no dataset in which some drops are lacking."""
    drops = {(one.asset.family, one.partition) for one in matched.places if one.asset.partitioning == "drop"}
    counts = Counter(own for own, _ in drops)
    finished = Counter(one.asset.key for one in matched.places if one.asset.tokens and one.manifest)
    progress = [
        (finished[one.key], counts[one.family] if one.partitioning == "drop" else 1)
        for one in job_assets(matched.project.recipe)
        if one.group == f"curation_{family}" and one.tokens and not one.corrects
    ]
    begun = [done >= total for done, total in progress if done or not total]
    return all(begun) and (bool(begun) or not progress)


def _find_unusable(matched: MatchedCorrections, family: Family) -> Iterator[_Problem]:
    """Yield the records that a correction keeps, but that a later stage will reject."""
    recipe, corrections, rows = matched.project.recipe, matched.wanted[family], dict[int, Row]()
    ids = [id_ for id_, one in corrections.items() if one.decision == "keep"]
    for row in matched.iter_rows(family, _COLUMNS, ids):
        if row["reason"] != "forgotten" and format_id(row["sample_id"]) not in recipe.forgotten:
            known = {name: value for name, value in row.items() if value is not None}
            rows[row["sample_id"]] = {**row, **rows.get(row["sample_id"], {}), **known}
    targets = [row["target"] for row in rows.values() if row.get("target")]
    images = {row["source"]: row for row in matched.iter_rows(family, _COLUMNS, names=targets)}
    sizes = {row["source"]: _get_size(images.get(row.get("target"), row)) for row in rows.values()}
    for level in recipe.levels_of(family):
        small = {size for size in set(sizes.values()) if size and is_too_small(*size, recipe.levels[level])}
        yield (
            f"kept {family} records that extraction will reject as too_small at level {level}",
            [name for name, size in sizes.items() if size in small],
            "No stage trains on them at this level. Use larger images",
        )
    yield (
        f"kept {family} records that stay rejected, because they have no text",
        [
            row["source"]
            for id_, row in rows.items()
            if _lacks_text(recipe, family, row, corrections[id_].texts)
        ],
        "Give them a text",
    )
    if recipe.packed_stages:
        limit = max(stage.packing.max_tokens for stage in recipe.packed_stages.values())
        yield (
            f"kept {family} records that packing will probably reject as over_token_cap",
            [
                row["source"]
                for row in rows.values()
                if (row.get("characters") or 0) > limit * _CHARACTERS_PER_TOKEN
                and (row.get("turns") or SPECS[family].target not in ("plain_text", "interleaved"))
            ],
            f"Shorten them, or raise a stage's packing.max_tokens above {limit:,}",
        )


def _get_size(row: Row) -> tuple[int, int] | None:
    """Return the width and height of the image that a record teaches. That is the last image of an edit."""
    width, height = row.get("width"), row.get("height")
    if not (width and height):
        return None
    return (width[-1], height[-1]) if isinstance(width, list) else (width, height)


def _lacks_text(recipe: Recipe, family: str, row: Row, texts: Mapping[int, str]) -> bool:
    captions = recipe.curation.t2i.captions
    has_default = captions.fallback or "{caption}" not in (captions.template or "{caption}")
    names = () if family == BASE_FAMILY and has_default else SPECS[family].texts.required_columns
    given = (texts.get(at) or row.get(name) or "" for at, name in enumerate(names))
    return row["status"] != "kept" and not all(map(str.strip, given))


def _find_odd_texts(matched: MatchedCorrections, family: str) -> Iterator[_Problem]:
    log, template, forgotten = matched.log, matched.template, set(matched.project.recipe.forgotten)
    rewritten = {
        log.wanted_identities[family][id_].name: one
        for id_, one in log.wanted[family].items()
        if one.texts and format_id(id_) not in forgotten
    }
    if not is_current_edition(log.wanted_hashes[family]):
        yield (
            f"{family} texts that were corrected without the usual cleaning and template",
            [name for name, one in rewritten.items() if finish_texts(one, family, template) != one],
            f"Your next {family} correction cleans them too",
        )
    elif family == BASE_FAMILY and template and "{caption}" not in template:
        advice = "Put {caption} into curation.t2i.captions.template"
        yield "corrected captions that the template replaces with its fixed text", rewritten, advice
