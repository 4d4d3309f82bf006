"""Define a *view*: the records of one stage that match the gallery's filters.

Corrections and exports act on a view. The command line and the Python API open one with `open_view`, so their
filters mean exactly what they mean in the gallery.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.corrections import MAX_RECORDS
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import scratch_folder
from nextscale.infra.outputs.document import parse_id
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import FACETS, Catalogues, Record, Search
from nextscale.pipelines.pages.data.data_filters import SELECTING_FIELDS, Filters, read_filters
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import Workspace

_PIECE = r"#\w+=\d+$"
"""The end of the name of a document that is one of several pieces of a record, as in `page.md#piece=2`."""


@dataclass(frozen=True)
class GalleryView:
    """The records of a stage that match the query parameters of a gallery's address."""

    catalogues: Catalogues
    home: Snapshot
    stage: Stage
    log: MatchedCorrections
    query: Mapping[str, str]
    has_all_drops: bool = False
    """Whether the view includes the drops beyond `MOST_RECORDS`, which a page leaves out."""

    @cached_property
    def filters(self) -> Filters:
        """The validated filters. Reading them raises a `UserError` if a parameter is invalid."""
        if not self.stage.has_records:
            raise UserError("has no records", self.stage.key, "Choose a finished curation stage")
        return read_filters(self.catalogues, self.home, self.stage, self.log, self.query, self.has_all_drops)

    def list_names(self) -> pa.Array:
        """Return the names of all matching records."""
        matches = self.catalogues.list_matches(self.filters.outputs, self.filters.search, self.filters.facets)
        return matches["source"].combine_chunks()

    def find_kept_ids(self, keys: Sequence[str], names: pa.Array | None) -> pa.Array:
        """Return the sample ids of the documents that the assets `keys` have kept, under any of the `names`.

        Names are compared, because a rejected copy has the sample id of the record that was kept. With None,
        every name matches. Forgotten documents are left out.
        """
        stages = (self.home.stages[key] for key in keys if key in self.home.stages)
        if not (outputs := tuple(made for stage in stages for made in stage.outputs.values())):
            return pa.array([], pa.uint64())
        kept = self.catalogues.list_matches(outputs, Search(), {"status": "kept"})
        if names is not None:
            wholes = pc.replace_substring_regex(kept["source"], _PIECE, "")
            kept = kept.filter(pc.or_(pc.is_in(kept["source"], names), pc.is_in(wholes, names)))
        ids = kept["sample_id"].unique()
        return ids.filter(pc.invert(pc.is_in(ids, pa.array(map(parse_id, self.home.forgotten), ids.type))))

    def read_matches(self) -> list[Record]:
        """Return all matching records, in order to correct them.

        Raises:
            UserError: no record matches, or too many do.
        """
        filters = self.filters
        if filters.ranking and filters.ranking.cutoff is None:
            what = "without a cut-off, a search by similarity matches every image"
            raise UserError(what, fix="Set a cut-off, or select the records")
        return self._read(filters.outputs, replace(filters.search, order=""), filters.facets)

    def read_selected(self, samples: Sequence[str], drop: str = "") -> list[Record]:
        """Return the records with some `Record.key`s or sample ids, whether or not they match the filters.

        Raises:
            UserError: there are no such records in the stage, or in the `drop` if one is given.
        """
        if not self.stage.has_records or not samples:
            raise UserError("no record is selected", fix="Select some records first")
        outputs = (self.stage.output(drop),) if drop else tuple(self.stage.outputs.values())
        found = self._read(outputs, Search(ids=tuple(parse_id(one[:16]) for one in samples)), {})
        wanted = set(samples)
        return [one for one in found if wanted & {one.sample_id, one.key}] or found

    def _read(self, outputs: tuple[Made, ...], search: Search, facets: Mapping[str, str]) -> list[Record]:
        if (total := self.catalogues.search(outputs, search, facets, 0, 0).total) > MAX_RECORDS:
            what = f"{total:,} records match, and the limit is {MAX_RECORDS:,}"
            raise UserError(what, fix="Use more filters, or a threshold")
        if not total:
            raise UserError("no record matches", fix="Check the filters; the stage may have been rebuilt")
        return self.catalogues.search(outputs, replace(search, is_whole=True), facets, 0, total).records


@contextmanager
def open_view(workspace: Workspace, family: str, where: Mapping[str, object]) -> Iterator[GalleryView]:
    """Open a view outside the web UI. `where` has the filters, and may name an earlier `stage`.

    Raises:
        UserError: the family has no such finished stage, or a filter is unknown or invalid.
    """
    log, query = MatchedCorrections.of(workspace), {name: str(value) for name, value in where.items()}
    stages = dict[str, Stage]()
    for place in log.places:
        if place.manifest:
            made = Made(place.folder, place.manifest.hash, place.asset, place.partition, place.manifest)
            stages.setdefault(place.asset.key, Stage(place.asset, [], {})).outputs[place.partition] = made
    home = Snapshot(log.project, workspace.drops(), stages, "")
    stage = _choose_stage(home, family, query.pop("stage", ""))
    with scratch_folder("nextscale-view-") as folder:
        view = GalleryView(Catalogues(Path(folder)), home, stage, log, query, has_all_drops=True)
        _check_filters(view)
        yield view


def _choose_stage(home: Snapshot, family: str, name: str) -> Stage:
    own = {key: one for key, one in home.stages.items() if one.family == family and one.has_records}
    if not own:
        raise UserError(f"no {family} records are curated", home.project.home, "Run: nextscale run")
    key = f"{family}/{name.removeprefix(f'{family}/')}" if name else home.opening_stages[family].key
    if key not in own:
        raise UserError("is no finished stage", name, f"Use one of: {', '.join(own)}")
    return own[key]


def _check_filters(view: GalleryView) -> None:
    """Refuse the filters that a page would ignore, and warn about a limit that a page would show."""
    columns = {name for made in view.stage.outputs.values() for name in view.catalogues.columns(made)}
    known = [*(name for name in FACETS if name in columns), *SELECTING_FIELDS, "stage"]
    for name, value in view.query.items():
        if name not in known:
            raise UserError(f"is no filter of {view.stage.key}", name, f"Use one of: {', '.join(known)}")
        if not value.strip():
            raise UserError("has no value", name, "Give it one, or leave the filter out")
    if (drop := view.query.get("drop")) and drop not in view.stage.outputs:
        raise UserError(f"is no finished drop of {view.stage.key}", drop, "See: nextscale status")
    if (ranking := view.filters.ranking) and not ranking.encoder:
        fix = "Check the name after like=, or compute the embeddings with: nextscale search"
        raise UserError("no embedding suits this search", view.stage.key, fix)
    if ranking and ranking.has_more and "best" not in view.query:
        storage.warn_once(f"only the best {len(ranking.scores):,} matches are used; raise the filter `best`")
