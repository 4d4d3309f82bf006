"""The finished outputs of a home, as lineage sees them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from nextscale.assets.compat.legacy_outputs import is_stand_in
from nextscale.assets.compat.record_names import list_legacy_names, upgrade_record_name
from nextscale.assets.home.locate import Place, raw_family
from nextscale.assets.lineage.match import Condition, Row, matching
from nextscale.infra import storage
from nextscale.infra.document import Family
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.sources.places import names_of, place_of
from nextscale.jobs.sources.settings import Source

CATALOGUE = "data/catalogue"
"""How the paths of catalogues start; packings have several."""


@dataclass(frozen=True)
class Home:
    """Outputs whose manifests are published, inputs first, and the sources they were made from."""

    places: Sequence[Place]
    sources: Mapping[Family, Source] = field(default_factory=dict)
    stale: Mapping[str, Recipe | None] = field(default_factory=dict)
    """The folders among them that the current recipe does not use, each with its own recipe, if known."""
    old_sources: Mapping[Family, Source] = field(default_factory=dict)
    """The sources of the home's legacy recipe, if any. Legacy outputs name their records differently."""
    models: Callable[[str], Mapping[str, str]] = lambda _folder: {}
    """The commits of the models on the hub that the job of an output loaded, by name."""
    plugins: Callable[[str], Sequence[str]] = lambda _folder: ()
    """The plug-ins that an output was made with."""

    @property
    def curated(self) -> list[Place]:
        """Outputs of curation stages, and the samples that are replayed."""
        return [place for place in self.places if place.asset.group.startswith(("curation_", "replay"))]

    def made(self, group: str) -> list[Place]:
        """Outputs of a group of assets."""
        return [place for place in self.places if place.asset.group == group]

    def record(self, place: Place, name: str) -> str:
        """The location of a record that a stage reads: two sources may have records with the same name."""
        source, old = self._source(place), self.old_sources.get(place.asset.family)
        name = upgrade_record_name(old, name)
        return place_of(source, name) if source and not storage.is_absolute(name) else name

    def names(self, place: Place, record: str) -> list[str]:
        """The names that a stage which reads a source uses for the record at a location."""
        source, old = self._source(place), self.old_sources.get(place.asset.family)
        names = names_of(source, record) if source else [record]
        return [*names, *list_legacy_names(old, names)]

    def _source(self, place: Place) -> Source | None:
        if not place.asset.inputs:
            return None
        recipe = self.stale.get(place.folder)
        return (recipe.sources.given() if recipe else self.sources).get(place.asset.family)

    def reading(self, group: str, folders: Sequence[str]) -> list[Place]:
        """Outputs of a group that were made from one of these folders."""
        wanted = set(folders)
        return [place for place in self.made(group) if wanted & set(input_folders(place))]


def finished(places: Sequence[Place], recipe: Recipe) -> Home:
    """The published outputs among a recipe's places."""
    published = [place for place in places if place.manifest is not None and not is_stand_in(place)]
    return Home(published, recipe.sources.given())


def input_folders(place: Place) -> list[str]:
    """Folders that an output's records came from; earlier drops are only compared with."""
    return [folder for folders in place.upstream.values() for folder in folders]


def is_first(place: Place) -> bool:
    """Whether a stage reads the records of a source directly, or makes its own."""
    return not place.asset.inputs or any(raw_family(key) is not None for key in place.asset.inputs)


def catalogue_rows(
    place: Place, conditions: Mapping[str, Condition], columns: Sequence[str] | None = None
) -> Iterator[Row]:
    """Rows of an output's catalogue that pass a condition, without those carried over from earlier stages."""
    own = place.asset.key.rpartition("/")[2]
    for path in files(place, CATALOGUE):
        for row in matching(storage.join(place.folder, path), conditions, columns):
            if row.get("stage") in (None, own):
                yield row


def files(place: Place, prefix: str | tuple[str, ...]) -> list[str]:
    """Paths of an output's files that start with a prefix, relative to its folder, in order."""
    assert place.manifest is not None
    return [path for path in place.manifest.paths(".parquet") if path.startswith(prefix)]
