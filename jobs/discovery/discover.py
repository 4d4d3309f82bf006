"""Discovery lists every family's source, splits it into drops, and writes each drop's listing.

A drop is the partition that users see, and its shards are the units of work. A listing names every file with
its size and with a version that changes when the file does. So a drop with a changed file gets a new
fingerprint, and the other drops keep theirs. Shards are numbered over all files in name order. If a file is
added or removed, all later shards therefore change, and the results of their records are reused
(`runtime.earlier`).

`raw/<family>/current/<source>.json` names a source's current listings.
`raw/<family>/inventory/<source>.parquet` records whether each file is used. The tables in
`raw/<family>/stamps/` reveal local files that were replaced by other files of the same size and time (see
`stamps`).

A changed reader may list an unchanged folder differently, which would make every output stale. So
`raw/<family>/current/<source>.readers` states the `READERS_VERSION` that made a source's listings. Listings
of an older version stay current while their outputs are in use and the source's files are unchanged.
They never stay if the current readers find other splits, because test data would be trained on.
"""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache

from pydantic import TypeAdapter, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.formats import require_format, require_json_format
from nextscale.infra.outputs.manifest import MANIFEST, Manifest, Output, digest, fingerprint
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.source_state import SourceState
from nextscale.jobs.ingest.sources.listings.stamps import read_stamped_files, revise_versions
from nextscale.jobs.ingest.sources.listings.unchanged import Contents, Folder, is_unchanged
from nextscale.jobs.ingest.sources.listings.unmounted import list_unmounted
from nextscale.jobs.ingest.sources.places import Root, roots
from nextscale.jobs.ingest.sources.read import reader_of, take_first_records
from nextscale.jobs.ingest.sources.settings import Listed, Mix, OneSource, Source
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards, read_shards
from nextscale.jobs.ingest.sources.survey.advice import NoRecordsError
from nextscale.jobs.ingest.sources.survey.inventory import (
    InventoryEntry,
    Summary,
    publish_inventory,
    read_entries,
    read_summaries,
    read_used_folders,
)
from nextscale.jobs.ingest.sources.survey.scan import Scan, scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.survey.tree import Tree
from nextscale.jobs.recipe import Recipe

VERSION = "2"

READERS_VERSION = 4
"""The version of the code that lists files. Raise it if a reader lists any unchanged source differently.

It enters no fingerprint. A reader must still read the shards that its older versions have listed.
"""

CORRECTS = "corrects"
"""The manifest metadata key with the fingerprint of an older reader's listing of the same files."""

_ATTEMPTS = 5
"""The maximum number of attempts to list a source whose files vanish before the reader opens them."""

_SHOWN_FOLDERS = 5
"""The number of further unmounted folders that an error names after the first."""

_LOG = logging.getLogger(__name__)


class NoDataYetError(UserError):
    """The error for a source that exists but has no records, and never had any in this home."""


@dataclass
class _ListedSource:
    """The shards and file inventory of all parts of a source. Generated parts contribute only shards."""

    shards: list[Shard] = field(default_factory=list)
    entries: list[InventoryEntry] = field(default_factory=list)
    summaries: list[Summary] = field(default_factory=list)
    uris: list[str] = field(default_factory=list)
    """The URI of each file-based part of the source, in the same order as the parts' `summaries`."""


@dataclass
class _OlderListing:
    """A source's stored listings, which an older version of the readers made."""

    recipe: Recipe
    home: str
    family: Family
    fingerprints: dict[str, str]
    """The fingerprint of each drop's listing, by drop name."""

    @classmethod
    def find(cls, recipe: Recipe, home: str, family: Family) -> _OlderListing | None:
        """Return a family's stored listings, or None if there are none or the current readers made them."""
        source = recipe.sources.given()[family]
        if not _has_files(source) or _read_readers_version(home, family, source) == READERS_VERSION:
            return None
        fingerprints = _read_fingerprints(home, family, source)
        return cls(recipe, home, family, fingerprints) if fingerprints else None

    @cached_property
    def new(self) -> _ListedSource | UserError:
        """The result of the current readers, or the error with which they refuse the source."""
        try:
            return _list(self._owner, self._source, self.home, _settings(self.recipe))
        except UserError as error:
            if isinstance(error.__cause__, OSError):
                raise
            return error

    @cached_property
    def can_stay(self) -> bool:
        """Whether the current readers would change the listings, although no file has changed.

        All drops are compared together, because a reader may move records from one drop to another.
        """
        new = None if isinstance(self.new, UserError) else Contents(self.new.shards, self.new.entries)
        drops = _drops(self._source, self.family, list(new.shards) if new else [])
        if self.fingerprints == {drop: _name(self.family, self._source, one) for drop, one in drops.items()}:
            return False
        if not all(storage.exists(storage.join(folder, MANIFEST)) for folder in self._outputs):
            return False
        listed = storage.modified(_current_uri(self.home, self.family, self._source))
        return is_unchanged([self._survey(*one) for one in self._trees], self.stored, new, listed)

    @cached_property
    def has_wrong_splits(self) -> bool:
        """Whether the current readers give any stored file, or its rows, another split or other positions."""
        if isinstance(self.new, UserError):
            return False
        then, now = _index_splits(self.stored.shards), _index_splits(self.new.shards)
        return any(now.get(name, splits) != splits for name, splits in then.items())

    @cached_property
    def stored(self) -> Contents:
        """The stored shards of all drops, and the stored inventory."""
        shards = [shard for folder in self._outputs for shard in read_shards(folder)]
        return Contents(shards, read_entries(_inventory_uri(self.home, self.family, self._source)))

    def require_new(self) -> _ListedSource:
        """Return the result of the current readers, or raise their error."""
        if isinstance(self.new, UserError):
            raise self.new
        return self.new

    def keep(self) -> _ListedSource:
        """Return the stored shards and inventory, with a warning that says how to get the new listing."""
        new = _ListedSource() if isinstance(self.new, UserError) else self.new
        warning = (
            "this home keeps the listing that an older reader made, and the current reader "
            + (f"stops ({printable(self.new.what)})" if isinstance(self.new, UserError) else "differs")
            + ". Captions may be missing, or masks be read as photos. To list the source "
            f"again: --rebuild {SOURCE_SPECS[self.family].measuring_stage}+"
        )
        others = {one.part: f". {one.warning}" for one in new.summaries if one.warning}
        stored = read_summaries(_inventory_uri(self.home, self.family, self._source))
        summaries = [
            one.model_copy(update={"warning": warning + others.get(one.part, "")})
            for one in stored or new.summaries
        ]
        uris = _list_uris(self._source, summaries)
        return _ListedSource(
            list(self.stored.shards), list(self.stored.entries or new.entries), summaries, uris
        )

    def record_stamps(self) -> None:
        """Update the stamps. They are the evidence for `can_stay`, so call this after all other writes."""
        for setting, tree in self._trees if self._owner == self.family else ():
            _revise(
                setting, tree, _stamps_uri(self.home, self.family, self._source, setting.part), record=True
            )

    def _survey(self, setting: Setting, tree: Tree) -> Folder:
        revised = _revise(setting, tree, _stamps_uri(self.home, self._owner, self._source, setting.part))
        files = [replace(file, uri=setting.root.name(file.uri)) for file in revised.files]
        # A family that reuses another's source has no stamps, and the other's may be newer than its listing.
        stamps = _stamps_uri(self.home, self.family, self._source, setting.part)
        return Folder(setting.root, files, read_stamped_files(stamps))

    @cached_property
    def _trees(self) -> list[tuple[Setting, Tree]]:
        own = (one for one in _settings(self.recipe) if one.family == self._owner)
        return [(setting, tree_of(setting, self.home)) for setting in own]

    @property
    def _outputs(self) -> list[str]:
        area = storage.join(self.home, raw_asset(self.family))
        return [storage.join(area, drop, self.fingerprints[drop]) for drop in _sort_drops(self.fingerprints)]

    @property
    def _source(self) -> Source:
        return self.recipe.sources.given()[self.family]

    @property
    def _owner(self) -> Family:
        return _owner(self.recipe, self.family)


def _index_splits(shards: Sequence[Shard]) -> dict[str, tuple[object, ...]]:
    """Return each listed file's split, the rule for the splits of its rows, and its conversion, by name."""
    facts = ((file.uri, facts_of(file)) for shard in shards for file in shard.files)
    return {name: (one.get("split", ""), one.get("split_by"), one.get("conversion")) for name, one in facts}


def raw_asset(family: str) -> str:
    """Return the asset key of a family's raw data, `raw/<family>`."""
    return f"raw/{family}"


def discover(
    recipe: Recipe,
    home: str,
    families: Container[Family] | None = None,
    *,
    is_in_use: Callable[[Family], bool] = lambda _family: True,
) -> dict[Family, list[str]]:
    """List the recipe's sources, write each drop's listing to the home, and return the drop names by family.

    Args:
        families: the families whose sources are listed, or None for all.
        is_in_use: a function that returns whether the outputs of a family's stored listings will be reused.
            If so, an unchanged source keeps the listings of an older version of the readers.

    Raises:
        NoDataYetError: a source is empty, and the home has never listed it.
        UserError: a source has nothing to read or cannot be reached, or one of its folders looks unmounted.
    """
    found: dict[Family, list[str]] = {}
    listed: dict[str, _ListedSource] = {}
    for family, source in recipe.sources.given().items():
        if families is not None and family not in families:
            continue
        owner, older = _owner(recipe, family), _OlderListing.find(recipe, home, family)
        state = read_source_state(recipe, home, family)
        if state.is_recorded("listed"):
            _log_stored_summaries(recipe, home, family)
            found[family] = _sort_drops(_read_fingerprints(home, family, source))
            continue
        corrected = older.fingerprints if older and older.can_stay else {}
        if older and corrected and not older.has_wrong_splits and is_in_use(family):
            result = _log_summaries(older.keep())
            _publish_inventory(home, family, source, result)
        else:
            if owner not in listed:
                listed[owner] = (
                    _log_summaries(older.require_new()) if older else _list_unless_empty(recipe, home, owner)
                )
            result = listed[owner]
            _require_mounted_folders(recipe, home, family, result.entries)
            if older and corrected and older.has_wrong_splits:
                _LOG.warning(
                    "an older reader misread the splits or a workbook of sources.%s, so earlier models may "
                    "have trained on its test data. The source is listed again",
                    family,
                )
            _publish_source(home, family, source, result, corrected)
        if older:
            older.record_stamps()
        elif result.shards:
            state.record("listed")
        found[family] = list(_drops(source, family, result.shards))
    return found


def read_source_state(recipe: Recipe, home: str, family: Family) -> SourceState:
    """Take the state of a family's files, with everything else that decides their listing."""
    areas = sorted({raw_asset(family), raw_asset(_owner(recipe, family))})
    # A listing warns of files that no other source of the recipe reads.
    settings = [READERS_VERSION, recipe.sources.model_dump(mode="json")]
    return SourceState(recipe.sources.given()[family], home, areas, settings)


def _publish_source(
    home: str, family: Family, source: Source, result: _ListedSource, corrected: Mapping[str, str]
) -> None:
    """Write the listings that the current readers made, and make them the source's current listings.

    `corrected` has the fingerprint of an older reader's listing of the same files, by drop name.
    """
    stored = {file.uri for file in storage.list_files(storage.join(home, raw_asset(family)))}
    current = {
        drop: _publish(home, family, source, drop, some, stored, corrected.get(drop))
        for drop, some in _drops(source, family, result.shards).items()
    }
    text = json.dumps(current, indent=1, sort_keys=True)
    # Reading the file first also raises if a newer release wrote it, so it is not overwritten.
    place = _current_uri(home, family, source)
    if _read_current(place) != text.encode() or not (current or storage.exists(place)):
        storage.publish_bytes(place, text.encode())
    _publish_inventory(home, family, source, result)
    if _has_files(source):
        storage.publish_if_changed(_readers_uri(home, family, source), b"%d\n" % READERS_VERSION)


def _publish_inventory(home: str, family: Family, source: Source, result: _ListedSource) -> None:
    if result.summaries:
        publish_inventory(_inventory_uri(home, family, source), result.entries, result.summaries)


def _list_unless_empty(recipe: Recipe, home: str, family: Family) -> _ListedSource:
    """List a family's source. An empty source has no shards if the recipe can go on without the family.

    A source that once had records still raises, because a disk that is not mounted must not retrain a model.
    """
    source = recipe.sources.given()[family]
    # The stamps of an older listing must stay as they are until that listing has been checked.
    record = _OlderListing.find(recipe, home, family) is None
    try:
        return _log_summaries(_list(family, source, home, _settings(recipe), record=record))
    except UserError as error:
        if not recipe.may_leave_out(family) or _read_fingerprints(home, family, source):
            raise
        if not (isinstance(error, NoDataYetError | NoRecordsError) or _has_no_files(source)):
            raise
        _log_once(logging.WARNING, printable(f"{error.where}: {error.what}, so {family} is left out"))
        return _ListedSource()


def _require_mounted_folders(
    recipe: Recipe, home: str, family: Family, entries: Sequence[InventoryEntry]
) -> None:
    """Raise a `UserError` if a folder that had data at the last discovery is now empty or a broken link.

    Only the folders that are missing from the new inventory, `entries`, are looked up on the disk.
    """
    source = recipe.sources.given()[family]
    if not entries:
        return
    lost = _read_used_folders(recipe, home, family) - {one.name.rpartition("/")[0] for one in entries}
    # The folder of a whole source or part has been listed just now, so its reader has judged it.
    tops = {root.part for root in roots(source)}
    if not (unmounted := list_unmounted(source, lost - tops)):
        return
    first, *others = unmounted
    if os.path.exists(first):
        what = "this folder of the source has lost all its files, as if a disk were not mounted"
        fix = "Mount the disk. If the files are gone for good, delete the empty folder"
    else:
        what = "the link to a folder of the source is broken"
        fix = "Mount its target. If the files are gone for good, delete the link"
    if others:
        more = f" and {len(others) - _SHOWN_FOLDERS:,} more" if len(others) > _SHOWN_FOLDERS else ""
        fix += f". These have lost their files too: {', '.join(others[:_SHOWN_FOLDERS])}{more}"
    raise UserError(what, first, fix)


def _read_used_folders(recipe: Recipe, home: str, family: Family) -> set[str]:
    """Return the names of the folders in which the last discovery of a family's source used a file."""
    uri = _inventory_uri(home, family, recipe.sources.given()[family])
    if folders := read_used_folders(uri):
        return folders
    if listings := raw_outputs(recipe, home, family).values():  # The inventory is missing or damaged.
        files = (file for one in listings for shard in read_shards(one) for file in shard.files)
        return {file.uri.rpartition("/")[0] for file in files}
    # A source whose settings have changed has no inventory yet, so the family's latest one stands in for it.
    others = [one.uri for one in storage.list_files(uri.rpartition("/")[0]) if one.uri.endswith(".parquet")]
    return read_used_folders(max(others, key=storage.modified)) if others else set()


def _has_no_files(source: Source) -> bool:
    """Return whether a source is an existing, empty folder. Some readers report a wrong layout then."""
    return isinstance(source, Listed) and storage.is_there(source.uri) and not storage.list_files(source.uri)


def is_left_out(recipe: Recipe, home: str, family: Family) -> bool:
    """Return whether the last discovery found a family's source empty, and the recipe goes on without it."""
    source = recipe.sources.given().get(family)
    if source is None or not recipe.may_leave_out(family):
        return False
    return storage.find_bytes(_current_uri(home, family, source)) == b"{}"


def list_drops(recipe: Recipe, home: str, family: Family) -> dict[str, list[Shard]]:
    """Return the shards of each drop as `discover` would list them now, without writing or logging."""
    source, older = recipe.sources.given()[family], _OlderListing.find(recipe, home, family)
    if older and older.can_stay and not older.has_wrong_splits:
        return _drops(source, family, list(older.stored.shards))
    owner = _owner(recipe, family)
    found = older.require_new() if older else _list(owner, source, home, _settings(recipe))
    return _drops(source, family, found.shards)


def find_shards(recipe: Recipe, home: str | None, family: Family) -> list[Shard]:
    """Return the shards of a family's source: the home's listing if no file has changed, or else a new one.

    Raises:
        UserError: the source has nothing to read.
    """
    folders = raw_outputs(recipe, home, family) if home else {}
    if home and folders and read_source_state(recipe, home, family).is_recorded("listed"):
        _log_stored_summaries(recipe, home, family)
        return [shard for drop in _sort_drops(folders) for shard in read_shards(folders[drop])]
    return list_shards(family, recipe.sources.given()[family])


def raw_output(recipe: Recipe, home: str, family: Family, drop: str) -> str:
    """Return the output folder of a drop's current listing.

    Raises:
        UserError: the source's last discovery did not find the drop.
    """
    asset, found = raw_asset(family), raw_outputs(recipe, home, family)
    if drop not in found:
        raise UserError(f"drop {drop!r} was not discovered", asset, f"Run discovery for {asset} again")
    return found[drop]


def raw_outputs(recipe: Recipe, home: str, family: Family) -> dict[str, str]:
    """Return the output folder of each drop's listing as of the last discovery, keyed by drop name."""
    current = _read_fingerprints(home, family, recipe.sources.given()[family])
    return {drop: storage.join(home, raw_asset(family), drop, name) for drop, name in current.items()}


def identify_listing(recipe: Recipe, family: Family) -> str:
    """Return a key that is equal for recipes in which discovery lists a family's source in the same way."""
    source = recipe.sources.given()[family].model_dump(mode="json")
    return digest([family, source, bool(list_metadata_scores(recipe, family))])


def list_metadata_scores(recipe: Recipe, family: Family) -> list[str]:
    """Return the names of a family's scores of metadata. An older reader's listing may lack that metadata."""
    scores = getattr(getattr(recipe.curation, family), "scores", {})
    return [name for name, one in scores.items() if one.of == "metadata"]


def list_shards(family: str, source: Source) -> list[Shard]:
    """List a family's source, and return its shards in order, with files identified by name (see `places`).

    Raises:
        UserError: the source has nothing to read.
    """
    return _log_summaries(_list(family, source)).shards


def inventory_of(recipe: Recipe, home: str, family: Family) -> tuple[str, list[Summary]]:
    """Return the URI of a source's file inventory, and a summary per part, as of the last discovery.

    Generated parts have no summary. Neither has a source whose inventory is missing.
    """
    source = recipe.sources.given()[family]
    uri = _inventory_uri(home, family, source)
    return uri, read_summaries(uri) if _has_files(source) else []


def inventories(recipe: Recipe, home: str) -> dict[Family, tuple[str, list[Summary]]]:
    """Return the inventory URI and summaries of each family that has its own source; see `inventory_of`."""
    own = (family for family in recipe.sources.given() if _owner(recipe, family) == family)
    return {family: inventory_of(recipe, home, family) for family in own}


def _owner(recipe: Recipe, family: Family) -> Family:
    """Return the family whose recipe key defines a family's source. `subject` may reuse `t2i`'s source."""
    return BASE_FAMILY if getattr(recipe.sources, family, None) == BASE_FAMILY else family


def _parts(source: Source) -> dict[str, OneSource]:
    return dict(source.parts) if isinstance(source, Mix) else {"": source}


def _list_uris(source: Source, summaries: Sequence[Summary]) -> list[str]:
    """Return the URI of the part of a source that each summary describes."""
    return [dict(_parts(source)[one.part])["uri"] for one in summaries]


def _sort_drops(drops: Iterable[str]) -> list[str]:
    return sorted(drops, key=lambda drop: (len(drop), drop))


def _settings(recipe: Recipe) -> list[Setting]:
    parts = (
        (family, *pair) for family, one in recipe.sources.given().items() for pair in _parts(one).items()
    )
    return [Setting(family, one, part) for family, part, one in parts if isinstance(one, Listed)]


def _has_files(source: Source) -> bool:
    return any(isinstance(one, Listed) for one in _parts(source).values())


def _drops(source: Source, family: Family, shards: list[Shard]) -> dict[str, list[Shard]]:
    """Group a source's shards into drops, keyed by drop name."""
    size = source.drop_shards
    return {f"{family}-{n // size:04d}": shards[n : n + size] for n in range(0, len(shards), size)}


def _name(family: Family, source: Source, shards: list[Shard]) -> str:
    """Compute the fingerprint of a drop's listing from the source's settings and the listed files."""
    listed = [
        f"{shard.name} {shard.start} {shard.records} {file.uri} {file.bytes} {file.version}"
        for shard in shards
        for file in shard.files
    ]
    return fingerprint(raw_asset(family), VERSION, as_compared(source), {"files": listed})


def _list(
    family: str,
    source: Source,
    home: str | None = None,
    settings: Sequence[Setting] = (),
    *,
    record: bool = False,
) -> _ListedSource:
    """List the shards and files of all parts of a source.

    With `record`, also store each local file's inode and ctime in the home, so that later listings can detect
    replaced files.
    """
    found = _ListedSource()
    for part, one in _parts(source).items():
        if isinstance(one, Listed):
            setting = Setting(family, one, part)
            others = [other for other in settings if other.source is not one]
            stamps = _stamps_uri(home, family, source, part) if home else None
            try:
                result = _scan_part(setting, others, home, stamps, record)
            except NoRecordsError as error:
                if home is None or "current" in storage.list_folders(storage.join(home, raw_asset(family))):
                    raise
                raise NoDataYetError(error.what, error.where, error.fix) from error
            chosen = take_first_records(one, result.shards, one.limit) if one.limit else result.shards
            shards = [_with_relative_names(shard, setting.root) for shard in chosen]
            found.entries += result.entries
            found.summaries.append(result.summary)
            found.uris.append(one.uri)
        else:
            shards = reader_of(one).list_shards(one, ())
        found.shards += (replace(s, name=f"{part}-{s.name}", part=part) if part else s for s in shards)
    return found


def _scan_part(
    setting: Setting, others: Sequence[Setting], home: str | None, stamps: str | None, record: bool
) -> Scan:
    """List one part of a source, and start again if a file vanishes meanwhile."""
    attempts_left = _ATTEMPTS
    while True:
        tree = _revise(setting, tree_of(setting, home), stamps, record=record)
        try:
            return scan(setting, tree, others)
        except (UserError, OSError) as error:
            attempts_left -= 1
            if not attempts_left or not is_missing_file(error):
                raise


def _revise(setting: Setting, tree: Tree, stamps: str | None, *, record: bool = False) -> Tree:
    """Give a new version to each local file that was replaced, according to the table `stamps`."""
    # `scan` refuses names that are not UTF-8, which the table of stamps cannot store.
    if not stamps or storage.is_remote(setting.root.folder) or not all(is_text(f.uri) for f in tree.files):
        return tree
    return replace(tree, files=revise_versions(tree.files, setting.root, stamps, record=record))


def _with_relative_names(shard: Shard, root: Root) -> Shard:
    return replace(shard, files=tuple(replace(file, uri=root.name(file.uri)) for file in shard.files))


def _log_summaries(found: _ListedSource) -> _ListedSource:
    """Log the inventory summary and any warning for each part of a source, and return `found`."""
    for uri, summary in zip(found.uris, found.summaries, strict=True):
        _log_once(logging.INFO, "\n  ".join([f"{printable(uri)}: {summary.counts}", *summary.details()]))
        if summary.warning:
            _log_once(logging.WARNING, f"{printable(uri)}: {summary.warning}")
    return found


def _log_stored_summaries(recipe: Recipe, home: str, family: Family) -> None:
    summaries = inventory_of(recipe, home, family)[1]
    _log_summaries(
        _ListedSource(summaries=summaries, uris=_list_uris(recipe.sources.given()[family], summaries))
    )


@lru_cache(maxsize=1 << 10)
def _log_once(level: int, text: str) -> None:
    """Log a message only the first time that it occurs, because the sensor runs discovery every minute."""
    _LOG.log(level, "%s", text)


def _publish(
    home: str,
    family: Family,
    source: Source,
    drop: str,
    shards: list[Shard],
    stored: Container[str],
    corrects: str | None,
) -> str:
    """Write one drop's listing of shards and files to the home, and return the listing's fingerprint.

    Nothing is written if the listing's manifest is among `stored`, the URIs of the files that exist already.
    `corrects` is the fingerprint of an older reader's listing of the same files, if there is one.
    """
    asset, name = raw_asset(family), _name(family, source, shards)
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
            metadata={
                "shards": len(shards),
                "files": entry.rows,
                "bytes": sum(sizes.values()),
                **({CORRECTS: corrects} if corrects else {}),
            },
        )
        output.commit(manifest)
    return name


def _read_current(uri: str) -> bytes:
    data = storage.find_bytes(uri)
    return require_json_format(b"{}" if data is None else data, 1, "the list of drops", uri)


def _read_fingerprints(home: str, family: Family, source: Source) -> dict[str, str]:
    """Return the fingerprint of each drop's listing as of the last discovery, keyed by drop name."""
    uri = _current_uri(home, family, source)
    try:
        return TypeAdapter(dict[str, str]).validate_json(_read_current(uri))
    except ValidationError as error:
        fix = "Remove the file. The next run lists the source again, and reuses the finished outputs"
        raise UserError("the list of drops is damaged", uri, fix) from error


def _read_readers_version(home: str, family: Family, source: Source) -> int:
    """Return the version of the readers that made a source's listings, or 0 if it is not known."""
    text = (storage.find_bytes(uri := _readers_uri(home, family, source)) or b"").strip()
    version = int(text) if text.isdigit() else 0
    require_format(version, READERS_VERSION, "the listing of the source", uri)
    return version


def _readers_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "current", f"{_source_id(source)}.readers")


def _current_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "current", f"{_source_id(source)}.json")


def _inventory_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "inventory", f"{_source_id(source)}.parquet")


def _stamps_uri(home: str, family: str, source: Source, part: str) -> str:
    name = digest([_source_id(source), part])[:16]
    return storage.join(home, raw_asset(family), "stamps", f"{name}.parquet")


def _source_id(source: Source) -> str:
    return digest(as_compared(source))[:16]
