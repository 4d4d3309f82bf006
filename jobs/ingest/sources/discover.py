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

A corrected reader may list an unchanged folder differently. The folder then keeps its stored listings while
their outputs are in use. `raw/<family>/current/<source>.corrected` says which readers have listed a
source.

`raw/<family>/uses-splits` marks a family that has always been listed with its splits and without masks (see
`selection`). A family with listings but without this file keeps all its data, so that nothing trains again.
If the file is empty, the family was first listed before compound names of splits, such as `testdev`, were
recognised. It then goes on without them, except in a source that has new settings with `splits`, which
`raw/<family>/current/<source>.compounds` marks.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial

from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.files import storage
from nextscale.infra.files.walk import BROKEN_LINK
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import MANIFEST, Manifest, Output, digest, fingerprint, read_manifest
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.compat.earlier_listings import (
    CORRECTED_SOURCES,
    CURRENT_PAGE_READERS,
    CURRENT_READERS,
    find_earlier_setting,
)
from nextscale.jobs.compat.earlier_pages import EarlierPageSetting
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.listings.changed_files import is_missing_file
from nextscale.jobs.ingest.sources.listings.entries import without_columns
from nextscale.jobs.ingest.sources.listings.stamps import revise_versions
from nextscale.jobs.ingest.sources.places import Root, place_of
from nextscale.jobs.ingest.sources.read import reader_of
from nextscale.jobs.ingest.sources.settings import (
    FolderSource,
    Listed,
    Mix,
    OneSource,
    PageFolderSource,
    Source,
    part_of,
)
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards, read_shards
from nextscale.jobs.ingest.sources.survey.advice import NoRecordsError
from nextscale.jobs.ingest.sources.survey.inventory import (
    InventoryEntry,
    Summary,
    publish_inventory,
    read_summaries,
)
from nextscale.jobs.ingest.sources.survey.scan import Scan, scan, tree_of
from nextscale.jobs.ingest.sources.survey.setting import Setting

VERSION = "2"

CORRECTS = "corrects"
"""The manifest metadata key with the fingerprint of an earlier reader's listing of the same files."""

_HAS_SIDECARS = "lists_sidecars"
"""The manifest metadata key that marks listings which include `.json` sidecar files, as since 0.3.0."""

_KNOWS_COMPOUNDS = b"compound names\n"
"""The content of `uses-splits` for a family that has always been listed with splits such as `testdev`."""

_ATTEMPTS = 5
"""The maximum number of attempts to list a source whose files vanish before the reader opens them."""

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
        is_in_use: a function that returns whether the outputs that older code built from a family's stored
            listings will be reused. If so, an unchanged source keeps the listings of an earlier reader.

    Raises:
        NoDataYetError: a source is empty, and the home has never listed it.
        UserError: a source has nothing to read, or cannot be reached.
    """
    found: dict[Family, list[str]] = {}
    listed: dict[str, _ListedSource] = {}
    for family, source in recipe.sources.given().items():
        if families is not None and family not in families:
            continue
        owner = _owner(recipe, family)
        earlier = _list_with_earlier_readers(recipe, home, family, record=True)
        if earlier and is_in_use(family):
            result = _log_summaries(earlier)
        else:
            if owner not in listed:
                listed[owner] = _list_unless_empty(recipe, home, owner)
            result = listed[owner]
        _require_mounted_folders(recipe, home, family, result.entries)
        drops = _drops(recipe, home, family, result.shards)
        if not _was_listed(home, family) and not _keeps_all_files(home, owner):
            # This comes before the first listing, so that an interrupted discovery is not taken for an old
            # one.
            storage.publish_if_changed(_splits_marker_uri(home, family), _KNOWS_COMPOUNDS)
        is_new = _has_split_settings(source) and not storage.exists(_current_uri(home, family, source))
        if is_new and _predates_compounds(home, family):
            storage.publish_if_changed(_compounds_marker_uri(home, family, source), b"")
        corrected = _read_fingerprints(home, family, source) if earlier else {}
        stored = {file.uri for file in storage.list_files(storage.join(home, raw_asset(family)))}
        current = {
            drop: _publish(home, family, source, drop, some, stored, corrected.get(drop))
            for drop, some in drops.items()
        }
        text = json.dumps(current, indent=1, sort_keys=True)
        # Reading the file first also raises if a newer release wrote it, so it is not overwritten.
        place = _current_uri(home, family, source)
        if _read_current(place) != text.encode() or not (current or storage.exists(place)):
            storage.publish_bytes(place, text.encode())
        marker = _marker_uri(home, family, source)
        if result is not earlier and _has_corrected_reader(source):
            storage.publish_if_changed(
                marker, CURRENT_PAGE_READERS if _has_pages(source) else CURRENT_READERS
            )
        if result.summaries:
            publish_inventory(_inventory_uri(home, family, source), result.entries, result.summaries)
        found[family] = list(drops)
    return found


def _list_unless_empty(recipe: Recipe, home: str, family: Family) -> _ListedSource:
    """List a family's source. An empty source has no shards if the recipe can go on without the family.

    A source that once had records still raises, because a disk that is not mounted must not retrain a model.
    """
    source = recipe.sources.given()[family]
    try:
        return _log_summaries(_list(family, source, home, _settings(recipe), record=True))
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
    """Raise a `UserError` if a link is broken that led to a folder of records at the last discovery."""
    if not (links := tuple(f"{one.name}/" for one in entries if one.reason == BROKEN_LINK)):
        return
    shards = (shard for folder in raw_outputs(recipe, home, family).values() for shard in read_shards(folder))
    if lost := next((file.uri for one in shards for file in one.files if file.uri.startswith(links)), None):
        link = next(one for one in links if lost.startswith(one)).rstrip("/")
        fix = "Mount its target. If the files are gone for good, delete the link"
        where = place_of(recipe.sources.given()[family], link)
        raise UserError("the link to a folder of the source is broken", where, fix)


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
    found = _list_with_earlier_readers(recipe, home, family) or _list(
        _owner(recipe, family), recipe.sources.given()[family], home, _settings(recipe)
    )
    return _drops(recipe, home, family, found.shards)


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
    return digest([family, source, _needs_metadata(recipe, family)])


def list_shards(family: str, source: Source) -> list[Shard]:
    """List a family's source, and return its shards in order, with files identified by name (see `places`).

    Raises:
        UserError: the source has nothing to read.
    """
    return _log_summaries(_list(family, source)).shards


def inventory_of(recipe: Recipe, home: str, family: Family) -> tuple[str, list[Summary]]:
    """Return the URI of a source's file inventory, and a summary per part, as of the last discovery.

    Generated parts have no summary. Neither has a source that only an earlier release has listed.
    """
    source = recipe.sources.given()[family]
    uri = _inventory_uri(home, family, source)
    return uri, read_summaries(uri) if any(isinstance(one, Listed) for one in _parts(source).values()) else []


def inventories(recipe: Recipe, home: str) -> dict[Family, tuple[str, list[Summary]]]:
    """Return the inventory URI and summaries of each family that has its own source; see `inventory_of`."""
    own = (family for family in recipe.sources.given() if _owner(recipe, family) == family)
    return {family: inventory_of(recipe, home, family) for family in own}


def _owner(recipe: Recipe, family: Family) -> Family:
    """Return the family whose recipe key defines a family's source. `subject` may reuse `t2i`'s source."""
    return BASE_FAMILY if getattr(recipe.sources, family, None) == BASE_FAMILY else family


def _parts(source: Source) -> dict[str, OneSource]:
    return dict(source.parts) if isinstance(source, Mix) else {"": source}


def _settings(recipe: Recipe) -> list[Setting]:
    parts = (
        (family, *pair) for family, one in recipe.sources.given().items() for pair in _parts(one).items()
    )
    return [Setting(family, one, part) for family, part, one in parts if isinstance(one, Listed)]


def _has_corrected_reader(source: Source) -> bool:
    return any(isinstance(one, (*CORRECTED_SOURCES, PageFolderSource)) for one in _parts(source).values())


def _has_pages(source: Source) -> bool:
    return any(isinstance(one, PageFolderSource) for one in _parts(source).values())


def _list_with_earlier_readers(
    recipe: Recipe, home: str, family: Family, *, record: bool = False
) -> _ListedSource | None:
    """List a source as an earlier release did, and return the result if it equals the stored listings.

    The result is None if the source has changed, or if the current readers have ever listed it. All drops are
    compared together, because a corrected reader may move records from one drop to another.
    """
    source = recipe.sources.given()[family]
    if not _has_corrected_reader(source):
        return None
    marker = storage.find_bytes(_marker_uri(home, family, source))
    if not (earlier := find_earlier_setting(marker, _has_pages(source))):
        return None
    if not (current := _read_fingerprints(home, family, source)):
        return None
    make_setting: Callable[..., Setting] = earlier
    if _has_pages(source):
        listings, inventory = raw_outputs(recipe, home, family).values(), _inventory_uri(home, family, source)
        make_setting = partial(EarlierPageSetting, listings=tuple(listings), inventory=inventory)
    try:
        found = _list(_owner(recipe, family), source, home, _settings(recipe), make_setting, record=record)
    except UserError as error:
        # A storage failure does not show that the source has changed.
        if isinstance(error.__cause__, OSError):
            raise
        return None
    drops = _drops(recipe, home, family, found.shards)
    return found if current == {drop: _name(family, source, some) for drop, some in drops.items()} else None


def _drops(recipe: Recipe, home: str, family: Family, shards: list[Shard]) -> dict[str, list[Shard]]:
    """Group a source's shards into drops, keyed by drop name.

    Releases before 0.3.0 listed neither the `.json` beside an image nor a table without captions. A drop that
    they listed may have been trained on, so it keeps that listing until its images change, unless a score
    needs the metadata.
    """
    source = recipe.sources.given()[family]
    size, current = source.drop_shards, raw_outputs(recipe, home, family)
    drops = {f"{family}-{n // size:04d}": shards[n : n + size] for n in range(0, len(shards), size)}
    for drop in () if _needs_metadata(recipe, family) else drops.keys() & current:
        bare = [_without_metadata(source, shard) for shard in drops[drop]]
        is_same = bare != drops[drop] and current[drop].endswith(_name(family, source, bare))
        if is_same and _HAS_SIDECARS not in read_manifest(current[drop]).metadata:
            drops[drop] = bare
    return drops


def _needs_metadata(recipe: Recipe, family: Family) -> bool:
    scores = getattr(getattr(recipe.curation, family), "scores", {})
    return any(one.of == "metadata" for one in scores.values())


def _without_metadata(source: Source, shard: Shard) -> Shard:
    if not isinstance(part_of(source, shard.part), FolderSource):
        return shard
    files = (without_columns(file) for file in shard.files if not file.uri.lower().endswith(".json"))
    return replace(shard, files=tuple(files))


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
    setting_type: Callable[..., Setting] = Setting,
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
            keeps_all_files = home is not None and _keeps_all_files(home, family)
            ignores_compounds = home is not None and _ignores_compounds(home, family, source, one)
            setting = setting_type(family, one, part, keeps_all_files, ignores_compounds)
            others = [other for other in settings if other.source is not one]
            stamps = _stamps_uri(home, family, source, part) if home else None
            try:
                result = _scan_part(setting, others, home, stamps, record)
            except NoRecordsError as error:
                if home is None or "current" in storage.list_folders(storage.join(home, raw_asset(family))):
                    raise
                raise NoDataYetError(error.what, error.where, error.fix) from error
            shards = [_with_relative_names(shard, setting.root) for shard in result.shards]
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
        tree = tree_of(setting, home)
        # `scan` refuses names that are not UTF-8, which the table of stamps cannot store.
        is_storable = all(is_text(file.uri) for file in tree.files)
        if stamps and is_storable and not storage.is_remote(setting.root.folder):
            tree = replace(tree, files=revise_versions(tree.files, setting.root, stamps, record=record))
        try:
            return scan(setting, tree, others)
        except (UserError, OSError) as error:
            attempts_left -= 1
            if not attempts_left or not is_missing_file(error):
                raise


def _with_relative_names(shard: Shard, root: Root) -> Shard:
    return replace(shard, files=tuple(replace(file, uri=root.name(file.uri)) for file in shard.files))


def _log_summaries(found: _ListedSource) -> _ListedSource:
    """Log the inventory summary and any warning for each part of a source, and return `found`."""
    for uri, summary in zip(found.uris, found.summaries, strict=True):
        _log_once(logging.INFO, "\n  ".join([f"{printable(uri)}: {summary.counts}", *summary.details()]))
        if summary.warning:
            _log_once(logging.WARNING, f"{printable(uri)}: {summary.warning}")
    return found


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
    `corrects` is the fingerprint of an earlier reader's listing of the same files, if there is one.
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
                _HAS_SIDECARS: True,
                **({CORRECTS: corrects} if corrects else {}),
            },
        )
        output.commit(manifest)
    return name


def _read_current(uri: str) -> bytes:
    return require_json_format(storage.find_bytes(uri) or b"{}", 1, "the list of drops", uri)


def _read_fingerprints(home: str, family: Family, source: Source) -> dict[str, str]:
    """Return the fingerprint of each drop's listing as of the last discovery, keyed by drop name."""
    return dict(json.loads(_read_current(_current_uri(home, family, source))))


def _was_listed(home: str, family: str) -> bool:
    return bool(set(storage.list_folders(storage.join(home, raw_asset(family)))) - {"stamps"})


def _keeps_all_files(home: str, family: str) -> bool:
    """Return whether a release that knew no splits has listed a family in a home."""
    return not storage.exists(_splits_marker_uri(home, family)) and _was_listed(home, family)


def _predates_compounds(home: str, family: str) -> bool:
    """Return whether a release that knew no splits such as `testdev` has listed a family in a home."""
    marker = storage.find_bytes(_splits_marker_uri(home, family))
    return marker != _KNOWS_COMPOUNDS and _was_listed(home, family)


def _has_split_settings(source: Source) -> bool:
    return any(isinstance(one, Listed) and one.splits is not None for one in _parts(source).values())


def _ignores_compounds(home: str, family: str, source: Source, part: Listed) -> bool:
    """Return whether a part of a source is listed without compound names of splits, as it always was."""
    if not _predates_compounds(home, family):
        return False
    if part.splits is None:
        return True
    is_known = storage.exists(_current_uri(home, family, source))
    return is_known and not storage.exists(_compounds_marker_uri(home, family, source))


def _compounds_marker_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "current", f"{_source_id(source)}.compounds")


def _splits_marker_uri(home: str, family: str) -> str:
    return storage.join(home, raw_asset(family), "uses-splits")


def _marker_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "current", f"{_source_id(source)}.corrected")


def _current_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "current", f"{_source_id(source)}.json")


def _inventory_uri(home: str, family: str, source: Source) -> str:
    return storage.join(home, raw_asset(family), "inventory", f"{_source_id(source)}.parquet")


def _stamps_uri(home: str, family: str, source: Source, part: str) -> str:
    name = digest([_source_id(source), part])[:16]
    return storage.join(home, raw_asset(family), "stamps", f"{name}.parquet")


def _source_id(source: Source) -> str:
    return digest(as_compared(source))[:16]
