"""This module provides the view of a home's finished outputs that lineage queries search."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from nextscale.assets.home.locate import Place, raw_family
from nextscale.assets.lineage.absolute_names import list_absolute_names, make_name_relative
from nextscale.assets.lineage.match import Condition, Row, matching
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.jobs.ingest.sources.places import names_of, place_of
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.recipe import Recipe

CATALOGUE = "data/catalogue"
"""The path prefix of the catalogue files in an output. A packing output has several such files."""


@dataclass(frozen=True)
class LineageOutputs:
    """The outputs that a lineage query searches, in dependency order, together with their sources."""

    places: Sequence[Place]
    sources: Mapping[Family, Source] = field(default_factory=dict)
    stale: Mapping[str, Recipe | None] = field(default_factory=dict)
    """The folders of the outputs that the current recipe does not use, each with its recipe if that is known.
    """
    old_sources: Mapping[Family, Source] = field(default_factory=dict)
    """The sources of the home's adopted outputs, which name their records by absolute paths."""
    models: Callable[[str], Mapping[str, str]] = lambda _folder: {}
    """A function that returns the commit of each Hugging Face Hub model used for an output folder, by name.
    """
    plugins: Callable[[str], Sequence[str]] = lambda _folder: ()
    """A function that returns the plug-ins that the output in a folder was built with."""

    @property
    def curated(self) -> list[Place]:
        """The outputs of the curation stages, and the samples that were generated for replay."""
        return [place for place in self.places if place.asset.group.startswith(("curation_", "replay"))]

    def lacks_inputs(self, place: Place) -> bool:
        """Return whether an output's curated inputs are all gone, so that its records' lineage starts there.

        An interrupted `clean` leaves such outputs.
        """
        return not is_first(place) and self._folders.isdisjoint(input_folders(place))

    @cached_property
    def _folders(self) -> set[str]:
        return {place.folder for place in self.curated}

    def made(self, group: str) -> list[Place]:
        """Return the outputs of all assets in a group, such as `training`."""
        return [place for place in self.places if place.asset.group == group]

    def record(self, place: Place, name: str) -> str:
        """Convert the name of a record that a stage reads into the record's full location.

        Names alone are ambiguous, because two sources may have records with the same name.
        """
        source, old = self._source(place), self.old_sources.get(place.asset.family)
        name = make_name_relative(old, name)
        return place_of(source, name) if source and not storage.is_absolute(name) else name

    def names(self, place: Place, record: str) -> list[str]:
        """Return the names that a stage's catalogue may use for the source record at a given location."""
        source, old = self._source(place), self.old_sources.get(place.asset.family)
        names = names_of(source, record) if source else [record]
        return [*names, *list_absolute_names(old, names)]

    def _source(self, place: Place) -> Source | None:
        if not place.asset.inputs:
            return None
        recipe = self.stale.get(place.folder)
        return (recipe.sources.given() if recipe else self.sources).get(place.asset.family)

    def reading(self, group: str, folders: Sequence[str]) -> list[Place]:
        """Return the outputs in an asset group that have one of the given folders as a direct input."""
        wanted = set(folders)
        return [place for place in self.made(group) if wanted & set(input_folders(place))]


def finished(places: Sequence[Place], recipe: Recipe) -> LineageOutputs:
    """Collect the finished outputs among `places`, and the recipe's sources, for lineage queries."""
    published = [place for place in places if place.manifest is not None and not place.is_borrowed]
    return LineageOutputs(published, recipe.sources.given())


def input_folders(place: Place) -> list[str]:
    """Return the input folders that an output's records came from.

    The asset's own outputs for earlier drops are left out, because they are only used for comparison.
    """
    return [folder for folders in place.upstream.values() for folder in folders]


def is_first(place: Place) -> bool:
    """Return whether a stage is the start of a record's lineage: it reads raw data, or has no inputs."""
    return not place.asset.inputs or any(raw_family(key) is not None for key in place.asset.inputs)


def catalogue_rows(
    place: Place, conditions: Mapping[str, Condition], columns: Sequence[str] | None = None
) -> Iterator[Row]:
    """Yield an output's catalogue rows that meet any condition, except rows copied from earlier stages."""
    own = place.asset.key.rpartition("/")[2]
    for path in files(place, CATALOGUE):
        for row in matching(storage.join(place.folder, path), conditions, columns):
            if row.get("stage") in (None, own):
                yield row


def files(place: Place, prefix: str | tuple[str, ...]) -> list[str]:
    """Return the relative paths of a finished output's Parquet files that start with a prefix, in order."""
    assert place.manifest is not None
    return [path for path in place.manifest.paths(".parquet") if path.startswith(prefix)]
