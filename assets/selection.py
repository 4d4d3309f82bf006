"""This module parses the asset selections of the command line, the Python API and Dagster's launchpad."""

from __future__ import annotations

import difflib
from collections.abc import Sequence
from fnmatch import fnmatchcase

from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.settings import Sources

GROUP = "group:"


def select(
    assets: Sequence[JobAsset], selection: str | None, where: str = "--select", *, upstream: bool = False
) -> list[JobAsset]:
    """Return the assets that match a selection string, in their original order.

    Args:
        assets: all assets of a recipe, each after its inputs.
        selection: terms separated by commas: a key (`t2i/filtered`), a pattern (`t2i/*`) or a group
            (`group:curation_t2i`). A `+` before a term adds its upstream assets, and a `+` after it adds its
            downstream assets. None or an empty string selects all assets.
        where: the name of the option or field that holds the selection, for error messages.
        upstream: whether to add all upstream assets of the selected assets.

    Raises:
        UserError: a term matches no asset, or the selection has only commas and spaces.
    """
    if not selection:
        return list(assets)
    terms = [term for one in selection.split(",") if (term := one.strip())]
    if not terms:
        raise UserError("the selection is empty", where, _format_asset_keys(assets))
    chosen: set[str] = set()
    for term in terms:
        keys = _match_term(assets, term.strip("+").strip(), where)
        chosen |= _with_upstream(assets, keys) if term.startswith("+") else keys
        chosen |= _with_downstream(assets, keys) if term.endswith("+") else keys
    chosen = _with_upstream(assets, chosen) if upstream else chosen
    return [asset for asset in assets if asset.key in chosen]


def _match_term(assets: Sequence[JobAsset], name: str, where: str) -> set[str]:
    if keys := {one.key for one in assets if name == GROUP + one.group or fnmatchcase(one.key, name)}:
        return keys
    groups = sorted({GROUP + asset.group for asset in assets})
    close = difflib.get_close_matches(name, [*(asset.key for asset in assets), *groups], n=1)
    fix = f"Did you mean {close[0]!r}?" if close else _format_asset_keys(assets)
    family = name.removeprefix(f"{GROUP}curation_").partition("/")[0]
    if family in Sources.model_fields and not any(asset.key.startswith(f"{family}/") for asset in assets):
        fix = f"The recipe has no source for it: set sources.{family}"
    raise UserError(f"{name!r} selects nothing", where, fix)


def _with_upstream(assets: Sequence[JobAsset], keys: set[str]) -> set[str]:
    found = set(keys)
    for asset in reversed(assets):  # inputs come first, so one pass is enough
        if asset.key in found:
            found.update(asset.inputs)
    return found


def _with_downstream(assets: Sequence[JobAsset], keys: set[str]) -> set[str]:
    found = set(keys)
    for asset in assets:
        if found.intersection(asset.inputs):
            found.add(asset.key)
    return found


def _format_asset_keys(assets: Sequence[JobAsset]) -> str:
    return f"Assets: {', '.join(asset.key for asset in assets)}"
