"""Check built-in scores, block lists and face detectors before a run starts."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial

from pydantic import BaseModel

from nextscale.infra.families import TEXT_ONLY
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.curate.faces.detect import detector
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.scores.builtin_settings import Hashes, Licences, _Classifier
from nextscale.jobs.curate.scores.settings import PerRecordSettings, score_name
from nextscale.jobs.ingest.fetch.block_list import BlockList
from nextscale.jobs.ingest.sources.settings import FetchSettings, Mix, fetch_of
from nextscale.jobs.recipe import Recipe


def filter_checks(
    recipe: Recipe, jobs: Mapping[str, BaseModel], runs_here: bool
) -> Iterator[Callable[[], object]]:
    """Yield the checks for the jobs' safety filters, as functions that raise `UserError` on failure.

    The arguments are as for `fit_checks`. A block list is indexed only on the machine that will use it.
    """
    for key, settings in jobs.items():
        options = settings.plugin._builtin if isinstance(settings, PerRecordSettings) else None
        if isinstance(options, _Classifier):
            from nextscale.jobs.curate.scores.classifier import forbidden_positions

            yield partial(forbidden_positions, options.model, options.forbidden, options.allowed)
        if isinstance(options, Hashes) and runs_here:
            from nextscale.jobs.curate.scores.blocked_hashes import hashes_in

            yield partial(BlockList, options.path, hashes_in)
        if key.startswith("t2i/") and isinstance(options, Licences) and options.allow is not None:
            yield partial(_warn_of_other_families, recipe, str(score_name(key)))
        if isinstance(settings, Blurring) and settings.blur_faces and runs_here:
            yield partial(detector, settings.blur_faces)
        if isinstance(settings, FetchSettings) and runs_here:
            yield from _domain_lists(settings)


def _domain_lists(settings: FetchSettings) -> Iterator[Callable[[], object]]:
    source = settings.source
    for part in source.parts.values() if isinstance(source, Mix) else (source,):
        if (limits := fetch_of(part)) and limits.blocked_domains:
            from nextscale.jobs.ingest.fetch.domains import domains_in

            yield partial(BlockList, limits.blocked_domains, domains_in)


def _warn_of_other_families(recipe: Recipe, name: str) -> None:
    """Warn if the licences that `t2i` allows are not checked for a family with an image source of its own.

    Such a source may state no licences, so the score is not applied to it unasked.
    """
    wanted = recipe._scores_of("t2i")[name]._purpose
    lacking = [
        family
        for family in recipe.sources.given()
        if family not in TEXT_ONLY
        and getattr(recipe.curation, family)
        and wanted not in (one._purpose for one in recipe._scores_of(family).values())
    ]
    if lacking:
        what = f"curation.t2i.scores.{name} does not see the images of {', '.join(lacking)}"
        warn(Notice(f"{what}. Add it to curation.{lacking[0]}.scores, too"))
